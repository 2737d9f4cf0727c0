#!/usr/bin/python3 -u
"""Runs docs/guide/containers.md in the guest of scripts/containers. It changes the whole system.

Each check continues from the state that the previous one left, so the first failure ends the run.
"""

import os
import re
import shlex
import time
import traceback
from pathlib import Path

import cluster
from pages import PROMPT, Block, Page
from system import attempt, eventually, fails, run, start

PAGE = Page("docs/guide/containers.md")
IMAGE = "busybox:1.35"
ARCHIVE = "/root/image.tar"
UNIT = "dfs-mount@mnt-dfs"
BIND = "--mount type=bind,source=/mnt/dfs/project,target=/data"
ALICE = "--user 2001:2001 --group-add 3000"
AS_ALICE = "setpriv --reuid 2001 --regid 2001 --groups 3000"
# The server has its own network, name and home, so that the host depends on its invitation.
ON_SERVER = "nsenter --net=/run/netns/server --uts=/run/server env HOME=/srv"

NETWORK = f"""
hostname node1
printf '127.0.0.1 localhost node1\\n192.0.2.2 server\\n' >/etc/hosts
touch /run/server; unshare --uts=/run/server hostname server
ip netns add server
ip link add node type veth peer name server netns server
ip address add {cluster.NODE_ADDRESS}/24 dev node
ip link set node up
ip -n server address add 192.0.2.2/24 dev server
ip -n server link set server up
ip -n server link set lo up
"""
BUILD_IMAGE = f"""
mkdir -p image/bin
cp /bin/busybox image/bin/
chroot image /bin/busybox --install -s /bin
cp --parents /bin/flock $(ldd /bin/flock | grep -o '/[^ ]*') image/
tar -C image -c . | docker import --change 'CMD ["/bin/sleep", "1d"]' - {IMAGE}
docker save --output {ARCHIVE} {IMAGE}
podman load --input {ARCHIVE}
"""
# Writes without a pause through one locked descriptor, so that an upgrade meets calls in progress.
COUNTER = """
exec 3>/data/numbers; flock 3; n=0
until [ -e /data/stop ]; do n=$((n + 1)); echo $n >&3; done; echo $n >/data/last
"""


def on_server(command: str) -> str:
    """Run a command as the server's administrator."""
    return run(f"{ON_SERVER} bash -ec {shlex.quote(command)}")


def follow(block: Block) -> None:
    """Run a block on the host. A `console` block must print what the page shows."""
    invitation = Path("invitation").read_text()
    output = [run(line.replace("dfs-invite:…", invitation)) for line in block.commands()]
    if block.language == "console":
        lines = block.text.replace("\\\n", "").splitlines()
        shown = [line for line in lines if not line.startswith(PROMPT)]
        assert "\n".join(filter(None, output)).splitlines() == shown, f"{block}: {output}"
    block.passed()


def daemon() -> int:
    """Return the process ID of the mount's daemon, which is the only child of the keeper."""
    keeper = run(f"systemctl show --value --property MainPID {UNIT}")
    return int(Path(f"/proc/{keeper}/task/{keeper}/children").read_text())


def size(name: str) -> int:
    """Return the size of a file in the project, as Alice sees it on the host, or 0."""
    status, output = attempt(f"{AS_ALICE} stat -c %s /mnt/dfs/project/{name}")
    return 0 if status else int(output)


def grows(name: str) -> None:
    """Wait until a file in the project becomes longer."""
    before = size(name)
    eventually(lambda: size(name) > before)


def assert_host_disk_is_untouched() -> None:
    """Require that dfs is not mounted, and that its mount point is empty."""
    assert not os.path.ismount("/mnt/dfs")
    assert not list(Path("/mnt/dfs").iterdir())


def add_pod(name: str, user: int) -> None:
    """Create a variant of the guide's pod. It ignores errors, so only the probe can restart it."""
    text = Path("pod.yaml").read_text().replace("name: writer", f"name: {name}")
    assert "while date; do" in text
    text = text.replace("while date; do", "while true; do date;")
    Path(f"{name}.yaml").write_text(text.replace("2001", str(user)))
    run(f"kubectl apply -f {name}.yaml")


def host_mounts_with_an_invitation() -> None:
    """Follow the first two sections."""
    run(NETWORK)
    server = "dfs-server --data /srv/dfs --listen 0.0.0.0:7440"
    start("server", f"-p Type=notify {ON_SERVER} {server}")
    [prepare], [mount] = PAGE.section("Prepare the server"), PAGE.section("Mount on each host")
    output = on_server("; ".join(prepare.commands()))
    Path("invitation").write_text(re.findall(r"dfs-invite:[^\s']+", output)[0])
    prepare.passed()
    assert attempt("dfs ls --server server /")[0] != 0, "the host needs no login"
    follow(mount)


def docker_and_podman_share_files_between_two_users() -> None:
    """Follow the section, and check the permissions that it describes."""
    run("systemctl start docker")
    run(BUILD_IMAGE)
    [block] = PAGE.section("Docker and Podman")
    follow(block)
    assert on_server("dfs cat /project/plan.txt") == "Plan"
    assert (
        run(f"docker run --rm {ALICE} {BIND} {IMAGE} stat -c %u:%g /data/plan.txt") == "2001:3000"
    )
    bob = "--user 2002:2002 --group-add 3000"
    fails(f"podman run --rm {bob} {BIND} {IMAGE} tee /data/plan.txt", "Permission denied")
    for user in "2002:2002", "0:0":
        fails(f"docker run --rm --user {user} {BIND} {IMAGE} touch /data/x", "Permission denied")


def container_survives_a_crash_but_not_a_new_mount() -> None:
    """Kill the daemon below an idle container, and then restart the service."""
    run(f"docker run --detach --init --name idle {ALICE} {BIND} {IMAGE}")
    killed = daemon()
    run(f"kill -KILL {killed}")
    eventually(lambda: not Path(f"/proc/{killed}").exists())
    run("docker exec idle sh -c 'echo alive >/data/crash'")
    assert on_server("dfs cat /project/crash") == "alive"
    run(f"systemctl restart {UNIT}")
    fails("docker exec idle touch /data/late", "Transport endpoint is not connected")
    run("docker restart idle; docker exec idle touch /data/late; docker rm --force idle")


def containers_do_not_start_without_the_mount() -> None:
    """Try both syntaxes as root, who could write to the host's disk."""
    run(f"systemctl stop {UNIT}")
    volume, write = "-v /mnt/dfs/project:/data", f"{IMAGE} touch /data/lost"
    fails(f"docker run --rm {BIND} {write}", "bind source path does not exist")
    fails(f"docker run --rm {volume} {write}", "operation not permitted")
    for option in BIND, volume:
        fails(f"podman run --rm {option} {write}", "no such file or directory")
    assert_host_disk_is_untouched()
    # The control: without the guide's precaution, the file is on the host's disk.
    run(f"chattr -i /mnt/dfs; docker run --rm {volume} {write}; rm /mnt/dfs/project/lost")
    run(f"rmdir /mnt/dfs/project; chattr +i /mnt/dfs; systemctl start {UNIT}")


def namespaces_have_the_documented_limits() -> None:
    """Use a container with a user namespace, and a daemon with its own PID namespace."""
    mapped = "--uidmap 0:2002:1 --gidmap 0:3000:1"
    run(f"podman run --rm {mapped} {BIND} {IMAGE} touch /data/mapped")
    assert run(f"podman run --rm {ALICE} {BIND} {IMAGE} stat -c %u /data/mapped") == "2002"

    run("mkdir /mnt/hidden")
    hide = "unshare --pid --fork --mount-proc --propagation unchanged"
    start("hidden", f"{hide} dfs-fuse --foreground server:/ /mnt/hidden -o cache=/root/hidden")
    eventually(lambda: os.path.ismount("/mnt/hidden"))
    touch = f"{BIND.replace('/mnt/dfs', '/mnt/hidden')} {IMAGE} touch /data/hidden"
    fails(f"docker run --rm {ALICE} {touch}", "Permission denied")
    run(f"docker run --rm --user 2001:3000 {touch}; systemctl stop hidden")


def pods_of_two_users_share_a_volume() -> None:
    """Follow the section, and add a pod for Bob."""
    run("systemctl stop docker.socket docker")
    cluster.start_cluster(IMAGE, ARCHIVE)
    volume, pod, apply = PAGE.section("Kubernetes")
    for name, block in ("volume.yaml", volume), ("pod.yaml", pod):
        Path(name).write_text(block.text)
        block.passed()
    follow(apply)
    add_pod("bob", 2002)
    grows("writer.log")
    grows("bob.log")
    owners = run("kubectl exec writer -- stat -c %u:%g /data/writer.log /data/bob.log")
    assert owners.split() == ["2001:3000", "2002:3000"], owners
    fails("kubectl exec writer -- sh -c 'echo >>/data/bob.log'", "Permission denied")


def pods_keep_writing_through_an_upgrade() -> None:
    """Replace the program as a package does, and reload while a pod writes."""
    Path("counter").write_text(COUNTER)
    start(
        "counter", "-E HOME=/root -p StandardInput=file:/root/counter kubectl exec -i bob -- sh -e"
    )
    grows("numbers")
    before = daemon()
    run("cp /usr/bin/dfs-fuse /usr/bin/dfs-fuse.new; mv /usr/bin/dfs-fuse.new /usr/bin/dfs-fuse")
    [reload] = PAGE.section("Upgrade the mount")
    follow(reload)
    assert daemon() != before
    assert Path(f"/proc/{daemon()}/exe").samefile("/usr/bin/dfs-fuse")
    grows("numbers")
    held = "flock --shared --nonblock --conflict-exit-code 7 /mnt/dfs/project/numbers true"
    assert attempt(f"{AS_ALICE} {held}") == (7, "")
    run(f"{AS_ALICE} touch /mnt/dfs/project/stop")
    eventually(lambda: size("last") and attempt("systemctl is-active counter")[0] != 0)
    last = int(on_server("dfs cat /project/last"))
    assert on_server("dfs cat /project/numbers").split() == [str(n + 1) for n in range(last)]
    for pod in "writer", "bob":
        grows(f"{pod}.log")
        assert cluster.container(pod)["restartCount"] == 0, cluster.events(pod)


def pods_wait_for_an_absent_mount() -> None:
    """Stop the mount below running pods, add a pod, and mount again."""
    run(f"systemctl stop {UNIT}")
    add_pod("late", 2001)
    eventually(lambda: re.search("FailedMount: .* is not a directory", cluster.events("late")))
    eventually(lambda: cluster.state("late") == "ContainerCreating")
    # Only the immutable mount point stops containerd from creating the directory.
    refusal = "mkdir /mnt/dfs/project: operation not permitted"
    eventually(lambda: refusal in cluster.events("writer"))
    assert_host_disk_is_untouched()
    run(f"systemctl start {UNIT}")
    for name in "late.log", "writer.log", "bob.log":
        grows(name)


def main() -> None:
    """Run the checks, and print their results as scripts/guest.sh expects."""
    os.chdir("/root")
    for check in (
        host_mounts_with_an_invitation,
        docker_and_podman_share_files_between_two_users,
        container_survives_a_crash_but_not_a_new_mount,
        containers_do_not_start_without_the_mount,
        namespaces_have_the_documented_limits,
        pods_of_two_users_share_a_volume,
        pods_keep_writing_through_an_upgrade,
        pods_wait_for_an_absent_mount,
        PAGE.assert_complete,
    ):
        began = time.monotonic()
        try:
            check()
        except Exception:
            print(f"checks: FAILED {check.__name__}\n{traceback.format_exc()}")
            print(attempt("journalctl --no-pager --lines 60")[1])
            break
        print(f"checks: ok {check.__name__} ({time.monotonic() - began:.0f} s)")
    print("checks: finished")


if __name__ == "__main__":
    try:
        main()
    finally:
        # An orderly shutdown would wait for the pods, and the disk is discarded anyway.
        run("systemctl poweroff --force --force")
