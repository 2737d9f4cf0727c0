"""The release files are complete and portable, and each works as the manual says."""

import hashlib
import platform
import re
import subprocess
import tomllib
import zipfile
from pathlib import Path

import pytest

from installs import DEBIAN_NAMES, LARGE_FILE, boot, installed, page, serve
from machines import STEP_SECONDS, Machine, Network
from pages import INSTALL, ROOT

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
GLIBC = (2, 28)
GLIBC_LIBRARY = re.compile(r"lib(c|m|dl|pthread|rt|util)\.so\.\d|ld-linux-.*")
ELF_MACHINES = {"x86_64": "X86-64", "aarch64": "AArch64"}


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=STEP_SECONDS)


def file_names(arch: str) -> list[str]:
    return [
        f"dfs-{VERSION}-linux-{arch}.tar.gz",
        f"dfs_{VERSION}-1_{DEBIAN_NAMES[arch]}.deb",
        f"dfs-{VERSION}-cp311-abi3-manylinux_2_28_{arch}.whl",
    ]


def architectures(release: Path) -> set[str]:
    built = {arch for arch in DEBIAN_NAMES if (release / file_names(arch)[0]).exists()}
    return built | {platform.machine()}


def test_checksums_cover_exactly_the_release_files(shared: Path) -> None:
    release = shared / "release"
    names = {name for arch in architectures(release) for name in file_names(arch)}
    assert {file.name for file in release.iterdir()} == names | {"SHA256SUMS"}
    sums = {f"{hashlib.sha256((release / n).read_bytes()).hexdigest()}  {n}" for n in names}
    assert set((release / "SHA256SUMS").read_text().splitlines()) == sums
    assert all(f"`{name}`" in (ROOT / INSTALL).read_text() for name in file_names("x86_64"))


def assert_portable(file: Path, arch: str) -> None:
    text = output("readelf", "--wide", "--file-header", "--dynamic", "--version-info", file)
    assert re.search(f"Machine:.*{ELF_MACHINES[arch]}", text), file
    versions = re.findall(r"Name: GLIBC_(\S+)", text)
    assert max(tuple(map(int, version.split("."))) for version in versions) <= GLIBC, file
    libraries = re.findall(r"Shared library: \[(.*)\]", text)
    assert "libc.so.6" in libraries, file
    assert all(map(GLIBC_LIBRARY.fullmatch, libraries)), (file, libraries)


def test_programs_need_only_an_old_glibc(shared: Path, tmp_path: Path) -> None:
    for arch in architectures(shared / "release"):
        archive, package, wheel = (shared / "release" / name for name in file_names(arch))
        (unpacked := tmp_path / arch).mkdir()
        output("tar", "-xf", archive, "-C", unpacked)
        output("dpkg-deb", "--extract", package, unpacked)
        with zipfile.ZipFile(wheel) as files:
            files.extractall(unpacked)
        regular = [file for file in unpacked.rglob("*") if file.is_file() and not file.is_symlink()]
        binaries = [file for file in regular if file.read_bytes().startswith(b"\x7fELF")]
        expected = ["dfs", "dfs-fuse", "dfs-server", "libdfs_pfs.so"] * 2 + ["_dfs.abi3.so"]
        assert sorted(file.name for file in binaries) == sorted(expected)
        for file in binaries:
            assert_portable(file, arch)
        assert output("dpkg-deb", "--field", package, "Depends") == "libc6 (>= 2.28)\n"


def test_readme(network: Network) -> None:
    install, first_shell, second_shell, _ = page("README.md").section("Install")
    server = boot(network, "server")
    server.run(install)
    server.run(first_shell)
    assert "hello\n" in server.run(second_shell)


def write_from_c(laptop: Machine) -> None:
    """Link the example against the shared and the static library, and append a line with each."""
    source = laptop.file((ROOT / "examples/notes.c").read_text(), ".c")
    flags = "$(pkg-config --cflags --libs --static dfs-pfs)"
    laptop.type(f"gcc {source} {flags} -o /tmp/shared")
    laptop.type(f"gcc {source} -l:libdfs_pfs.a {flags} -Wl,--as-needed -o /tmp/static")
    laptop.type("export DFS_SERVER=server; /tmp/shared notes one && /tmp/static notes two")


@pytest.mark.parametrize(
    ("section", "prefix", "removal"),
    [
        ("From the archive", "/usr/local", f"/tmp/files/dfs-{VERSION}/scripts/install --uninstall"),
        ("From the Debian package", "/usr", "apt remove --yes dfs"),
    ],
    ids=["archive", "package"],
)
def test_installation(network: Network, section: str, prefix: str, removal: str) -> None:
    server, laptop = installed(network, "server", section), installed(network, "laptop", section)
    assert laptop.type("realpath $(command -v dfs)") == f"{prefix}/bin/dfs\n"
    server.type(f"grep '^ExecStart={prefix}/bin/' {prefix}/lib/systemd/system/dfs-server.service")
    server.type(f"ls {prefix}/share/man/man1/dfs.1* {prefix}/share/dfs/alerts.yml")
    serve(server, laptop)

    laptop.type("mkdir /mnt/dfs && mount -t dfs server:/ /mnt/dfs")
    laptop.type(f"{LARGE_FILE} >/mnt/dfs/large && sync /mnt/dfs/large")
    server.type(f"dfs cat /large | cmp - <({LARGE_FILE})")
    write_from_c(laptop)
    assert laptop.type("cat /mnt/dfs/notes") == "one\ntwo\n"

    laptop.refused(removal, "still mounted")
    laptop.type(f"umount /mnt/dfs && {removal}")
    laptop.type(f"test ! -e {prefix}/bin/dfs-fuse && test ! -L /sbin/mount.dfs")


def test_wheel(network: Network) -> None:
    server = installed(network, "server")
    # The laptop has only the wheel, which cannot log in.
    server.type("dfs-server --data /srv/dfs --listen 0.0.0.0:7440 --no-authentication")
    laptop = installed(network, "laptop", "The Python package")
    program = laptop.file(
        "import dfs, importlib.metadata\n"
        "assert importlib.metadata.entry_points(group='fsspec.specs', name='dfs')\n"
        "with dfs.open('large', 'w') as file:\n"
        "    file.writelines(f'{number}\\n' for number in range(1, 200001))\n",
        ".py",
    )
    laptop.type(f"DFS_SERVER=server python {program}")
    server.type(f"dfs cat /large | cmp - <({LARGE_FILE})")
