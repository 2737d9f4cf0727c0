"""Checks that the public Rust API of a release still exists in the work tree.

Usage: python3 tests/surface/api/check.py COMMIT

Both trees are documented as rustdoc JSON with the same toolchain and reduced to one line per path,
field, variant, method and trait implementation. Every line of the release must be a line of the
work tree. There are no exemptions: keep the old item as deprecated code, and the old name of a type
as a `pub use`. Additions pass, including new fields and variants, because protocol messages grow.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import planted
from surface import Line, Surface
from syntax import Json

ROOT = Path(__file__).resolve().parents[3]
# Not the directory of the other suites: RUSTC_BOOTSTRAP makes cargo rebuild their dependencies.
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / "api"
ENVIRONMENT = {
    "CARGO_TARGET_DIR": str(TARGET),
    "RUSTC_BOOTSTRAP": "1",
    "RUSTDOCFLAGS": "-Zunstable-options --output-format=json --document-hidden-items -Awarnings",
    # Build scripts compile C code that never runs here.
    "CFLAGS": "-O0",
}


def cargo(tree: Path, *arguments: str) -> bytes:
    """Run cargo in a tree and return its output."""
    command = ["cargo", *arguments, "--quiet", "--locked"]
    return subprocess.check_output(command, cwd=tree, env=os.environ | ENVIRONMENT)


def document(tree: Path) -> dict[str, Json]:
    """Return the rustdoc JSON of each library that other crates can depend on, by name."""
    packages = json.loads(cargo(tree, "metadata", "--no-deps", "--format-version=1"))["packages"]
    libraries = {
        target["name"]: f"--package={package['name']}"
        for package in packages
        for target in package["targets"]
        if "lib" in target["kind"]
        and Path(package["manifest_path"]).relative_to(tree).parts[0] not in ("tests", "sim")
    }
    # The trees share their dependencies, but cargo would mistake one's crates for the other's.
    cargo(tree, "clean", *libraries.values())
    shutil.rmtree(TARGET / "doc", ignore_errors=True)
    cargo(tree, "doc", "--no-deps", "--lib", *libraries.values())
    return {name: json.loads((TARGET / "doc" / f"{name}.json").read_bytes()) for name in libraries}


def unpack(commit: str) -> Path:
    """Extract a commit and return its directory."""
    tree = TARGET / "release"
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    return tree


def compare(release: Surface, current: Surface) -> tuple[set[Line], set[Line]]:
    """Return the lines of both trees."""
    # A type has the release's name in both listings, so that a renamed type with an alias matches.
    return release.lines(release.names(release)), current.lines(current.names(release))


def finds_planted_changes() -> bool:
    """Guard against a rustdoc format that this script would misread without an error."""
    tree, surfaces = TARGET / "planted", []
    (tree / "src").mkdir(parents=True, exist_ok=True)
    for source in (planted.BEFORE, planted.AFTER):
        for name, text in (planted.FILES | {"src/lib.rs": source}).items():
            (tree / name).write_text(text)
        surfaces.append(Surface(document(tree)))
    expected, found = compare(*surfaces)
    wrong = {subject for subject, _ in expected - found} ^ planted.BROKEN
    for subject in sorted(wrong):
        print(f"FAILED: the check misjudges {subject} in planted.py")
    return not wrong


def is_compatible(commit: str) -> bool:
    """Print each line of the release that the work tree lacks, with its replacement."""
    expected, found = compare(Surface(document(unpack(commit))), Surface(document(ROOT)))
    missing, added = sorted(expected - found), sorted(found - expected)
    for subject, declaration in missing:
        print(f"FAILED: {subject}\n    was: {declaration}")
        for now in (now for other, now in added if other == subject):
            print(f"    now: {now}")
    print(f"{len(missing)} of {len(expected)} declarations of {commit} were removed or changed")
    return not missing


def main() -> int:
    """Return the exit status."""
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        print(__doc__, file=sys.stderr)
        return 2
    results = [finds_planted_changes(), is_compatible(sys.argv[1])]
    passed, failed = results.count(True), results.count(False)
    print(f"test result: api. {passed} passed; {failed} failed; 0 ignored")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
