"""The server's image, built from the archive and run with buildah, without a registry.

buildah is not a container engine, so this test applies the image's settings as an engine does: it
runs the entry point and the health check, and fills a new volume from the image.
"""

import json
import shlex

from installs import LARGE_FILE, boot, installed, log_in
from machines import Machine, Network, wait_until

BUILDAH = "buildah --storage-driver vfs --root /srv/images --runroot /run/images"
DATA = "/var/lib/dfs"
# The stand-in for the base image has this machine's glibc, and what the Containerfile runs.
BASE = f"""
mkdir -p /tmp/base/etc && cd /tmp/base
programs='/bin/sh /usr/bin/install'
libraries=$(ldd $programs /tmp/files/dfs-*/bin/dfs-server | grep -o '/[^ ]*\\.so[^ ]*' | sort -u)
cp --dereference --parents $programs $libraries .
echo root:x:0:0::/root:/bin/sh >etc/passwd && echo root:x:0: >etc/group
base=$({BUILDAH} from scratch)
{BUILDAH} add $base /tmp/base /
{BUILDAH} config --env PATH=/usr/local/bin:/usr/bin:/bin $base
{BUILDAH} commit --quiet --rm $base localhost/base
"""


class Container:
    """A new container of the image, with the volumes that the installation guide names."""

    def __init__(self, host: Machine) -> None:
        self.host = host
        self.name = host.type(f"{BUILDAH} from --pull-never localhost/dfs").strip()
        image = json.loads(host.type(f"{BUILDAH} inspect --type image localhost/dfs"))
        self.config = image["Docker"]["config"]
        host.type(f"test -e /srv/volume || cp -a $({BUILDAH} mount {self.name}){DATA} /srv/volume")
        # Otherwise buildah mounts an anonymous volume over the one that `command` names.
        host.type(f"{BUILDAH} config --volume {DATA}- {self.name}")

    def command(self, *words: str) -> str:
        """Return the host's command line that runs a program in the container."""
        volumes = f"-v /srv/volume:{DATA} -v /etc/passwd:/etc/passwd:ro -v /etc/group:/etc/group:ro"
        return f"{BUILDAH} run --isolation chroot {volumes} {self.name} -- {shlex.join(words)}"

    def run(self, line: str) -> str:
        """Run a program that must succeed, and return its output."""
        return self.host.type(self.command(*line.split()))

    def health_check(self) -> str:
        """Return the host's command line for the image's health check."""
        kind, *words = self.config["Healthcheck"]["Test"]
        assert kind == "CMD"
        return self.command(*words)

    def start(self) -> str:
        """Start the entry point, and return the server's process ID."""
        self.host.type(self.command(*self.config["Entrypoint"], "--advertise", "server"))
        [process] = self.host.type("grep -lsx dfs-server /proc/[0-9]*/comm || true").split()
        return process.split("/")[2]

    def remove(self, process: str) -> None:
        """Stop the server, which must exit with status 0, and delete the container."""
        [status] = self.host.servers
        self.host.type(f"kill {process}")
        wait_until(lambda: bool(status.read_text()), lambda: "the server's exit")
        assert status.read_text() == "0\n"
        self.host.servers.clear()
        self.host.type(f"{BUILDAH} rm {self.name}")


def build_image(network: Network) -> Machine:
    host = boot(network, "server")
    host.type("tar -xf dfs-*-linux-$(uname -m).tar.gz")
    host.type(f"bash -e {host.file(BASE)}")
    options = "--pull-never --isolation chroot --build-arg BASE=localhost/base"
    host.type(f"{BUILDAH} bud {options} --format docker --tag localhost/dfs dfs-*/")
    return host


def test_image(network: Network) -> None:
    host, laptop = build_image(network), installed(network, "laptop")
    host.type("groupadd --gid 3000 lab && useradd --uid 2001 --groups lab alice")
    container = Container(host)
    assert list(container.config["Volumes"]) == [DATA]
    host.refused(container.health_check(), "127.0.0.1:7440")
    process = container.start()
    host.type(container.health_check())
    status = host.type(f"cat /proc/{process}/status")
    assert "Uid:\t7440\t7440\t7440\t7440\n" in status
    assert "CapEff:\t0000000000000000\n" in status

    laptop.refused("dfs ls --server server /", "dfs login")
    log_in(laptop, container.run("dfs-server invite laptop --root --admin"))
    laptop.type("mkdir /mnt/dfs && mount -t dfs server:/ /mnt/dfs")
    laptop.type(f"{LARGE_FILE} >/mnt/dfs/large && install -d -g 3000 -m 770 /mnt/dfs/lab")
    laptop.type("umount /mnt/dfs")

    # Only the host's /etc/group lets Alice write to that directory.
    desktop = installed(network, "desktop")
    log_in(desktop, container.run("dfs-server invite desktop --as alice --home /home/alice"))
    desktop.type("echo hello >/tmp/note && dfs put --server server /tmp/note /lab/note")
    assert " alice " in laptop.type("dfs ls --server server -l /lab")
    container.run("dfs fsck")

    container.remove(process)
    host.type("test -e /srv/volume/format")
    container = Container(host)
    container.start()
    host.type(container.health_check())
    laptop.type(f"dfs cat --server server /large | cmp - <({LARGE_FILE})")
    assert desktop.type("dfs cat --server server /lab/note") == "hello\n"
    desktop.refused("DFS_IDENTITIES=/tmp/none dfs ls --server server /", "dfs login")
