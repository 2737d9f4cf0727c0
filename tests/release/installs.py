"""Machines that have the release files, and neither a clone nor a compiler."""

import platform
import re

from machines import SHARED, Machine, Network
from pages import INSTALL, ROOT, Page

# The manual suite has no release files, so it leaves the blocks with this marker to this suite.
MARKER = "<!-- not run: the release suite runs it -->"
DEBIAN_NAMES = {"x86_64": "amd64", "aarch64": "arm64"}
# Larger than the files whose data is stored with the metadata.
LARGE_FILE = "seq 200000"


def page(name: str = INSTALL) -> Page:
    """Return a page with the blocks for this suite, and the file names for this architecture."""
    arch = platform.machine()
    text = (ROOT / name).read_text().replace(MARKER, "")
    return Page(name, text.replace("x86_64", arch).replace("amd64", DEBIAN_NAMES[arch]))


def boot(network: Network, name: str) -> Machine:
    """Start a machine whose shell is in a directory with the release files."""
    machine = network.boot(name)
    machine.type(f"mkdir /tmp/files && cd /tmp/files && ln -s {SHARED}/release/* .")
    machine.type("mount -t tmpfs tmpfs /clone")
    return machine


def installed(network: Network, name: str, section: str = "From the archive") -> Machine:
    """Start a machine, and follow one section of the installation guide."""
    machine = boot(network, name)
    [block] = page().section(section)
    machine.run(block)
    return machine


def log_in(client: Machine, invite_output: str) -> None:
    """Log in with the invitation that `dfs-server invite` has printed."""
    invitation = re.search(r"dfs-invite:\S+", invite_output)
    assert invitation
    client.type(f"dfs login '{invitation[0]}'")


def serve(server: Machine, client: Machine) -> None:
    """Start a server with authentication, and log the client in."""
    on_server, _ = page().section("Serve other machines")
    log_in(client, server.run(on_server)[-1])
