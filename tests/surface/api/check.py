"""Checks that programs written for the last release's Rust library compile with the work tree.

    scripts/test api                                       compare the work tree with the release
    REWRITE=1 scripts/test api                             also update additions.txt
    python3 -B tests/surface/api/check.py --record COMMIT  store COMMIT as the release

Only `dfs-library` and the types that it exposes count. All other Rust names may change.

The rustdoc JSON is reduced to one line per path, field, variant, method and trait implementation.
The work tree must have every line of release.txt.xz. All other lines must be in additions.txt, so
that a reviewer sees what the next release will promise.

A new field, variant or required trait member is a break if it invalidates a literal, a `match` or
an `impl`. Make a new type `#[non_exhaustive]` if it may grow. Generated protocol messages may grow.

A new `#[doc(hidden)]` item is internal to the workspace: it is neither listed nor recorded.
"""

import json
import lzma
import os
import shutil
import subprocess
import sys
from pathlib import Path

import listing
import planted
from listing import Line
from surface import Surface
from syntax import Json

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
RELEASE = HERE / "release.txt.xz"
ADDITIONS = HERE / "additions.txt"
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
LIBRARY = "dfs_library"


def document(tree: Path, output: Path, library: str = LIBRARY) -> Surface:
    """Return the API of one library of a workspace.

    Each tree needs its own `output`, or cargo mistakes another tree's crates for its own.
    """
    listings = output / "api/json"
    environment = os.environ | {
        "CARGO_TARGET_DIR": str(output),
        "RUSTDOC": str(HERE / "rustdoc"),
        "API_OUTPUT": str(listings),
    }

    def cargo(*arguments: str) -> bytes:
        command = ["cargo", *arguments, "--quiet", "--locked"]
        return subprocess.check_output(command, cwd=tree, env=environment)

    packages = json.loads(cargo("metadata", "--no-deps", "--format-version=1"))["packages"]
    libraries = [
        target["name"]
        for package in packages
        for target in package["targets"]
        if "lib" in target["kind"]
        and Path(package["manifest_path"]).relative_to(tree).parts[0] not in ("tests", "sim")
    ]
    shutil.rmtree(listings, ignore_errors=True)
    cargo("test", "--workspace", "--doc")
    documents: dict[str, Json] = {
        name: json.loads((listings / f"{name}.json").read_bytes()) for name in libraries
    }
    return Surface(documents, [library])


def compiler() -> str:
    """Return the version of the toolchain."""
    return subprocess.check_output(["rustc", "--version"], cwd=ROOT, text=True).strip()


def stored_release() -> tuple[str, set[Line]]:
    """Return the commit and toolchain of the release, and its API."""
    origin, text = lzma.decompress(RELEASE.read_bytes()).decode().split("\n", 1)
    return origin, listing.from_text(text)


def record(commit: str) -> None:
    """Store the API of a commit as the release."""
    _, previous = stored_release()
    tree = TARGET / "api/release"
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    text = listing.to_text(document(tree, tree / "target").lines(previous))
    RELEASE.write_bytes(lzma.compress(f"{commit}, listed with {compiler()}\n{text}".encode()))
    shutil.rmtree(tree)


def finds_planted_changes() -> bool:
    """Guard against a rustdoc format that this script would misread without an error."""
    tree = TARGET / "api/planted"

    def lines(files: dict[str, str], release: set[Line]) -> set[Line]:
        for name, text in (planted.WORKSPACE | files).items():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tree / name).write_text(text)
        surface = document(tree, tree / "target", "p")
        return listing.from_text(listing.to_text(surface.lines(release)))

    release = lines(planted.BEFORE, planted.RELEASED_HIDDEN)
    breaks, additions = listing.compare(release, lines(planted.AFTER, release))
    wrong = {subject for subject, _ in breaks} ^ planted.BROKEN
    wrong |= ({subject for subject, _ in additions} - planted.BROKEN) ^ planted.ADDED
    for subject in sorted(wrong):
        print(f"FAILED: the check misjudges {subject} in planted.py")
    return not wrong


def is_compatible(origin: str, breaks: set[Line], additions: set[Line]) -> bool:
    """Print each line of the release that the work tree breaks, with its replacement."""
    for subject, declaration in sorted(breaks):
        print(f"FAILED: {subject}\n    was: {declaration}")
        for now in sorted(now for other, now in additions if other == subject):
            print(f"    now: {now}")
    print(f"{len(breaks)} declarations were removed or changed since {origin}")
    if breaks and not origin.endswith(compiler()):
        print("If this toolchain names standard types differently, --record that commit again.")
    return not breaks


def additions_are_listed(additions: set[Line]) -> bool:
    """Print the difference between the additions and their listing."""
    if "REWRITE" in os.environ:
        ADDITIONS.write_text(listing.to_text(additions))
    listed = listing.from_text(ADDITIONS.read_text())
    for line in sorted(additions ^ listed):
        print("+" if line in additions else "-", *line)
    if additions != listed:
        print(f"FAILED: {ADDITIONS.name} is outdated. If these lines are meant to be public, run")
        print("    REWRITE=1 scripts/test api")
    return additions == listed


def main() -> int:
    """Return the exit status."""
    match sys.argv[1:]:
        case ["--record", commit] if not commit.startswith("-"):
            record(commit)
            print(f"Recorded {commit}. Run the check with REWRITE=1 to update {ADDITIONS.name}.")
            return 0
        case [_, *_]:
            print(__doc__, file=sys.stderr)
            return 2
    origin, release = stored_release()
    breaks, additions = listing.compare(release, document(ROOT, TARGET).lines(release))
    results = [
        finds_planted_changes(),
        is_compatible(origin, breaks, additions),
        additions_are_listed(additions),
    ]
    passed, failed = results.count(True), results.count(False)
    print(f"test result: api. {passed} passed; {failed} failed; 0 ignored")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
