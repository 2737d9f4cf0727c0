#!/usr/bin/env python3
"""Replaces `cargo` on a test machine, because a release build takes far longer than the tests.

A command that would compile looks up the named packages in the real workspace, and delivers their
artifacts from the debug build. It accepts only the options that the manual, the scripts and maturin
use. Queries such as `cargo metadata` go to the real cargo.
"""

import argparse
import json
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

ARTIFACTS = Path("/run/manual/artifacts")
FILE_NAMES = {"bin": "{}", "cdylib": "lib{}.so", "staticlib": "lib{}.a"}


def real_cargo(*arguments: str) -> str:
    """Run the real cargo without the network, and return its output."""
    command = [os.environ["REAL_CARGO"], "--offline", *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def deliver(package: dict[str, Any], kinds: set[str], directory: Path) -> None:
    """Copy a package's artifacts, and report each as `--message-format json` does."""
    directory.mkdir(parents=True, exist_ok=True)
    targets = [t for t in package["targets"] if kinds & set(t["kind"])]
    if not targets:
        sys.exit(f"cargo: {package['name']} has no target of the kinds {sorted(kinds)}")
    for target in targets:
        names = [FILE_NAMES[kind].format(target["name"]) for kind in kinds & set(target["kind"])]
        files = [str(shutil.copy(ARTIFACTS / name, directory)) for name in names]
        profile = {"opt_level": "3", "debug_assertions": False, "overflow_checks": False}
        message = {
            "reason": "compiler-artifact",
            "package_id": package["id"],
            "manifest_path": package["manifest_path"],
            "target": target,
            "profile": profile | {"debuginfo": 0, "test": False},
            "features": [],
            "filenames": files,
            "fresh": True,
        }
        print(json.dumps(message))


def parse_arguments() -> argparse.Namespace:
    """Parse `cargo build`, `cargo rustc` or `cargo install`. Compiler flags are ignored."""
    parser = argparse.ArgumentParser(prog="cargo", allow_abbrev=False)
    commands = parser.add_subparsers(dest="command", required=True)
    build = commands.add_parser("build", aliases=["rustc"], allow_abbrev=False)
    build.add_argument("--release", action="store_const", const="release", dest="profile")
    build.add_argument("-p", "--package", action="append", default=[], dest="packages")
    build.add_argument("--lib", action="store_true")
    build.add_argument("--locked", action="store_true")
    for option in "--profile", "--features", "--manifest-path", "--message-format":
        build.add_argument(option)
    install = commands.add_parser("install", allow_abbrev=False)
    install.add_argument("--locked", action="store_true")
    install.add_argument("--root", required=True)
    install.add_argument("--git", required=True)
    install.add_argument("packages", nargs="+")
    words = sys.argv[1:]
    return parser.parse_args(words[: words.index("--")] if "--" in words else words)


def main() -> None:
    """Execute one cargo command."""
    if sys.argv[1] not in ("build", "rustc", "install"):
        # Only the dependencies for this platform have been downloaded.
        only_here = ["--filter-platform", f"{platform.machine()}-unknown-linux-gnu"]
        print(real_cargo(*sys.argv[1:], *(only_here if sys.argv[1] == "metadata" else [])), end="")
        return
    arguments = parse_arguments()
    metadata = ["metadata", "--no-deps", "--format-version=1", "--manifest-path=/clone/Cargo.toml"]
    workspace = json.loads(real_cargo(*metadata))
    by_name = {package["name"]: package for package in workspace["packages"]}
    packages = [by_name[name] for name in arguments.packages]
    if arguments.command == "install":
        kinds, directory = {"bin"}, Path(arguments.root, "bin")
    else:
        kinds = set(FILE_NAMES)
        directory = Path(workspace["target_directory"], arguments.profile or "debug")
        if arguments.manifest_path:
            manifest = str(Path(arguments.manifest_path).resolve())
            packages += [p for p in by_name.values() if p["manifest_path"] == manifest]
        if "gssapi" in (arguments.features or ""):
            # The debug build has no Kerberos helper, and scripts/install treats it as optional.
            return
    if not packages:
        sys.exit("cargo: no package is named")
    for package in packages:
        deliver(package, kinds, directory)


if __name__ == "__main__":
    main()
