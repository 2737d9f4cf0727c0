"""Runs the code blocks of the README and of several guides as written.

Each test follows one page from top to bottom. The commands that it types itself set up what the
page's prose assumes, or check what the prose promises.
"""

import os
import re
import subprocess
from pathlib import Path

from machines import SHARED, STEP_SECONDS, Machine, Network
from pages import INSTALL, ROOT, Block, Page

# Larger than the files whose data is stored with the metadata.
LARGE_FILE = "seq 200000"


def serve_other_machines(guide: Page, server: Machine, client: Machine) -> None:
    """Start a server with authentication, and mount it on the client."""
    on_server, on_client = guide.section("Serve other machines")
    invitation = re.search(r"dfs-invite:\S+", server.run(on_server)[-1])
    assert invitation
    assert "dfs login" in client.type("! dfs ls --server server /")
    client.run(on_client, {"dfs-invite:…": invitation[0]})


def users_are_kept_apart(server: Machine) -> None:
    """Check that two users of the server's machine work without a login, each as that user."""
    alice, bob = server.user("alice", 2001), server.user("bob", 2002)
    server.type("mount -t dfs localhost:/ /mnt/dfs")
    for name in "alice", "bob":
        server.type(f"install -d -o {name} -g {name} /mnt/dfs/{name}")
    for user, name in (alice, "alice"), (bob, "bob"):
        user.type(f"(umask 077; echo secret-$UID >diary) && dfs put diary /{name}/diary")
        user.type(f"dfs cat /{name}/diary | cmp - diary && cmp /mnt/dfs/{name}/diary diary")
        user.type(f"dfs put diary /{name}/old && dfs rm /{name}/old && dfs health")
        user.type(f"dfs snapshot create /{name} monday")
    for user, other in (alice, "bob"), (bob, "alice"):
        diary = f"/{other}/diary"
        attempts = [
            f"cat /mnt/dfs{diary}",
            f"cat /mnt/dfs/{other}/.snapshots/monday/diary",
            f"dfs cat {diary}",
            f"dfs cat --at $(date +%s) {diary}",
            f"dfs get {diary} copy",
            f"dfs get /{other} tree",
            f"dfs cp {diary} /$(id -nu)/copy",
            f"dfs sync synced --remote /{other} --once",
            f"dfs trash restore /{other}/old",
            f"dfs chmod 644 {diary}",
            f"dfs chown $UID {diary}",
            f"dfs mv {diary} /$(id -nu)/moved",
            f"dfs rm {diary}",
            "dfs backup backup",
            "dfs-server invite me --root --data /srv/dfs",
            "dfs-server token --admin --data /srv/dfs",
            f"unshare --map-root-user dfs cat {diary}",
            f"DFS_IDENTITIES=/tmp/none dfs cat {diary}",
        ]
        for command in attempts:
            status, output = user.attempt(command)
            assert status != 0, command
            assert "secret" not in output, command
            assert "Usage:" not in output, command
        found = "$(grep -rahos 'secret-[0-9]*' ~ /srv/dfs /var/cache/dfs | sort -u)"
        user.type(f'test "{found}" = secret-$UID')
    server.type("umount /mnt/dfs")


def log_in(server: Machine, client: Machine) -> None:
    """Invite the client with all permissions, and log its root in."""
    invitation = server.type(f"dfs-server invite {client.name} --root --admin --data /srv/dfs")
    client.type(f"{SHARED}/artifacts/dfs login {invitation.strip()}")


def test_readme(network: Network) -> None:
    page = Page("README.md")
    first_shell, second_shell, fstab = page.section("Install")
    server = network.installed("server")
    assert "127.0.0.1:7440" in server.run(first_shell)[-1]
    assert "hello\n" in server.run(second_shell)
    server.type("! findmnt /mnt/dfs")
    users_are_kept_apart(server)
    server.stop_servers()

    laptop = network.installed("laptop")
    serve_other_machines(Page(INSTALL), server, laptop)
    laptop.type(f"umount /mnt/dfs && cat {laptop.file(fstab.text)} >>/etc/fstab && mount -a")
    assert laptop.type("cat /mnt/dfs/hello.txt") == "hello\n"
    fstab.passed()
    page.assert_complete()


def test_install_guide(network: Network) -> None:
    page = Page(INSTALL)
    from_clone, without_clone = page.section("From source")
    server, laptop = network.boot("server"), network.boot("laptop")
    server.run(from_clone)
    laptop.type("cd /")
    laptop.run(without_clone)

    serve_other_machines(page, server, laptop)
    assert laptop.type("stat -c '%U %a' /mnt/dfs") == "root 755\n"
    laptop.type("echo saved >/mnt/dfs/file && umount /mnt/dfs")
    server.stop_servers()
    server.type("scripts/install --uninstall")
    server.type("test ! -e /usr/local/bin/dfs-server && test -e /srv/dfs/format")
    page.assert_complete()


def compile_rust(block: Block, program: Path) -> None:
    """Compile a block as the body of `main`, with the library of the debug build."""
    assert block.language == "rust"
    build = Path(os.environ["DFS_BIN_DIR"])
    source = f"fn main() -> Result<(), Box<dyn std::error::Error>> {{\n{block.text}Ok(())\n}}"
    library = ["--extern", f"dfs_library={build}/libdfs_library.rlib", "-L", f"{build}/deps"]
    command = ["rustc", "--edition=2024", "-Dwarnings", "-Cstrip=symbols", *library]
    command += ["-o", str(program), "-"]
    subprocess.run(command, input=source.encode(), cwd=ROOT, check=True, timeout=STEP_SECONDS)


def test_library_guide(network: Network) -> None:
    page = Page("docs/guide/libraries.md")
    server, laptop = network.installed("server"), network.boot("laptop")
    server.type("dfs-server --data /srv/dfs --listen 0.0.0.0:7440")
    log_in(server, laptop)

    [rust] = page.section("Rust")
    compile_rust(rust, network.shared / "rust-example")
    laptop.type(f"{SHARED}/rust-example")
    rust.passed()

    [c] = page.section("C")
    assert laptop.run(c)[-1] == "LINE\n"
    laptop.type("export DFS_SERVER=server")
    assert laptop.type("dfs cat /notes.txt /FILE") == "first line\nLINE\n"

    build, example = page.section("Python")
    laptop.run(build)
    laptop.type("pip install --quiet --no-compile fsspec pandas pyarrow")
    laptop.type("mkdir /mnt/dfs && mount -t dfs server:/ /mnt/dfs && cd /mnt/dfs")
    laptop.type("printf 'a,b\\n1,2\\n' >table.csv && printf 41 >total && mkdir tables")
    convert = "import pandas; pandas.read_csv('table.csv').to_parquet('tables/all.parquet')"
    laptop.type(f'python -c "{convert}" && cd && umount /mnt/dfs')
    assert example.language == "python"
    assert laptop.type(f"python {laptop.file(example.text, '.py')}") == "a,b\n\n"
    assert laptop.type("dfs cat /total") == "42"
    example.passed()
    page.assert_complete()


def attach_backup_disk(machine: Machine, disk: str) -> None:
    """Mount a directory that outlives the machine at /backup."""
    machine.type(f"mkdir -p /backup {SHARED}/{disk} && mount --bind {SHARED}/{disk} /backup")


def back_up_new_files(page: Page, server: Machine, disk: str) -> None:
    """Store two files, and run the backup commands before and after the second."""
    [backup] = page.section("Backup")
    attach_backup_disk(server, disk)
    server.type("echo small >/tmp/small && dfs put /tmp/small /small")
    server.run(backup)
    server.type(f"{LARGE_FILE} >/tmp/large && dfs put /tmp/large /large")
    server.run(backup)


def assert_restored(client: Machine, server: str) -> None:
    """Check the files of `back_up_new_files`."""
    assert client.type(f"dfs cat --server {server} /small") == "small\n"
    client.type(f"dfs cat --server {server} /large | cmp - <({LARGE_FILE})")


def restore_with_authentication(page: Page, network: Network) -> None:
    """Back up a server with authentication, and try each way to start the restored directory."""
    [restore], [choices] = page.section("Restore"), page.section("With authentication")
    server, laptop = network.installed("server"), network.installed("laptop")
    serve_other_machines(Page(INSTALL), server, laptop)
    laptop.type("umount /mnt/dfs")
    back_up_new_files(page, server, "secured-backup")
    server.type("mkdir -p /safe/place && cp -a /srv/dfs/security /safe/place")
    restore_command, _, start = restore.commands()
    for choice, keeps_clients in zip(choices.commands(), [True, False], strict=True):
        server.stop_servers()
        server.type("rm -rf /srv/restored")
        server.type(restore_command)
        status, refusal = server.attempt(start)
        assert status != 0
        assert "security" in refusal
        server.type(choice)
        server.type(f"{start} --listen 0.0.0.0:7440")
        assert_restored(server, "localhost")
        assert laptop.attempt("dfs ls --server server /")[0] != 0
        server.type("dfs-server readmit --all --data /srv/restored")
        assert (laptop.attempt("dfs ls --server server /")[0] == 0) == keeps_clients
        assert laptop.attempt("DFS_IDENTITIES=/tmp/none dfs ls --server server /")[0] != 0
    choices.passed()
    laptop.switch_off()


def restore_into_a_cluster(page: Page, network: Network, client: Machine) -> None:
    """Restore the first backup to a new server with two more file stores."""
    [cluster] = page.section("Into a cluster")
    *on_server, invite, on_store = cluster.commands()
    server = network.installed("server")
    attach_backup_disk(server, "backup")
    for command in on_server:
        server.type(command)
    for name in "store1", "store2":
        invitation = server.type(invite.replace("store1", name)).strip()
        start = on_store.replace("store1", name).replace("dfs-invite:…", invitation)
        network.installed(name).type(start)
    log_in(server, client)
    client.eventually("dfs health --server server")
    assert_restored(client, "server")
    cluster.passed()


def test_backup_guide(network: Network) -> None:
    page = Page("docs/admin/backup.md")
    server = network.installed("server")
    server.type("dfs-server --data /srv/dfs")
    server.type("echo old >/tmp/old && dfs mkdir /docs && dfs put /tmp/old /docs/report.txt")
    back_up_new_files(page, server, "backup")
    [generations] = page.section("Generations")
    listing = server.run(generations)[-1]
    assert "--keep-monthly 12" in listing
    generation = re.search(r"generations/(\S+)", listing)
    assert generation
    [files] = page.section("Find a file in a generation")
    assert "/docs/report.txt" in server.run(files, {"2026-03-01T020000Z": generation[1]})[-1]

    [restore] = page.section("Restore")
    spare = network.installed("spare")
    attach_backup_disk(spare, "backup")
    spare.run(restore)
    assert_restored(spare, "localhost")
    [paths] = page.section("A single path")
    spare.type("cd /tmp")
    spare.run(paths, {"2026-03-01T020000Z": generation[1]})
    assert spare.type("cat report.txt old-docs/report.txt") == "old\nold\n"

    restore_with_authentication(page, network)
    restore_into_a_cluster(page, network, spare)
    page.assert_complete()


def test_history_guide(network: Network) -> None:
    page = Page("docs/guide/history.md")
    server = network.installed("server")
    server.type("dfs-server --data /srv/dfs")
    server.type("mkdir -p /mnt/dfs && mount -t dfs localhost:/ /mnt/dfs")
    output = "".join(text for block in page.blocks for text in server.run(block))
    for expected in "draft\nM /project/report.txt\n", "current\n", "1 purged", "for 30 days":
        assert expected in output
    assert server.type("ls -A /mnt/dfs/project") == ""
    server.type("umount /mnt/dfs")
    page.assert_complete()


def test_quota_guide(network: Network) -> None:
    page = Page("docs/admin/quotas.md")
    server = network.installed("server")
    server.type("dfs-server --data /srv/dfs")
    [block] = page.blocks
    assert "user daemon" in "".join(server.run(block))
    assert re.fullmatch(r".*\n.* 10.0 GiB .* /projects\n", server.type("dfs quota list"))
    page.assert_complete()
