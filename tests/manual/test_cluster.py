"""Grows a server with authentication and data into a cluster with failover, as the manual says."""

import re

from machines import SHARED, Machine, Network
from pages import INSTALL, Block, Page
from test_manual import LARGE_FILE, serve_other_machines

POSTGRESQL = "runuser -u postgres -- /usr/lib/postgresql/15/bin"
ZOOKEEPER = (
    "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx256m -Dzookeeper.admin.enableServer=false "
    "-cp /usr/share/java/zookeeper.jar org.apache.zookeeper.server.ZooKeeperServerMain"
)
NAME_SERVERS = "server,names2"
# Two name servers and three file stores.
SERVERS = 5


def start_services(db: Machine) -> None:
    """Start ZooKeeper, and PostgreSQL with an empty database."""
    db.type(f"{{ {ZOOKEEPER} 2181 /srv/zookeeper 500 &>/tmp/zookeeper.log & }}")
    db.type("cd / && install -d -o postgres /srv/pg")
    db.type(f"{POSTGRESQL}/initdb --no-sync --auth=trust --encoding=UTF8 /srv/pg")
    db.type("echo 'host all all 192.0.2.0/24 trust' >>/srv/pg/pg_hba.conf")
    files = "-keyout /srv/pg/server.key -out /srv/pg/server.crt"
    db.type(f"runuser -u postgres -- openssl req -x509 -nodes -subj /CN=db {files} 2>/dev/null")
    options = "-o '-h 0.0.0.0 -k /tmp -c ssl=on'"
    db.type(f"{POSTGRESQL}/pg_ctl start -D /srv/pg -l /srv/pg/log -t 180 {options}")
    db.type(f"{POSTGRESQL}/createuser -h /tmp dfs && {POSTGRESQL}/createdb -h /tmp -O dfs dfs")


def join(block: Block, server: Machine, new: Machine, example: str) -> None:
    """Run a block that invites the host `example` and starts it, for the host `new`."""
    new.type(f"ln -s {SHARED}/artifacts/dfs-server /usr/local/bin/")
    invite, start = (command.replace(example, new.name) for command in block.commands())
    invitation = re.search(r"dfs-invite:\S+", server.type(invite))
    assert invitation
    new.type(start.replace("dfs-invite:…", invitation[0]))
    block.passed()


def when_replicated(block: Block, server: Machine) -> None:
    """Run a block whose commands fail while replicas are missing."""
    for command in block.commands():
        server.eventually(command)
    block.passed()


def test_server_grows_into_a_cluster(network: Network) -> None:
    page = Page("docs/admin/cluster.md")
    start_services(network.boot("db"))
    server, laptop = network.installed("server"), network.installed("laptop")
    serve_other_machines(Page(INSTALL), server, laptop)
    laptop.type(f"echo small >/mnt/dfs/small && {LARGE_FILE} >/mnt/dfs/large")
    laptop.type("exec 3>/mnt/dfs/open && flock 3 && echo before >&3")
    server.stop_servers()

    old_host, standby, store, check, mount = page.section("Growing a server into a cluster")
    names2, store1, store2 = (network.boot(name) for name in ("names2", "store1", "store2"))
    server.run(old_host)
    join(standby, server, names2, "names2")
    for machine in store1, store2:
        join(store, server, machine, "store1")
    typed = [line for block in (old_host, standby, store, store) for line in block.commands()]
    assert sum(line.startswith("dfs") for line in typed) <= 2 * SERVERS
    server.eventually("test $(dfs stores | grep -c '^ok') = 3 && dfs health")
    when_replicated(check, server)
    laptop.type("echo after >&3 && sync /mnt/dfs/open && exec 3>&- && umount /mnt/dfs")
    laptop.run(mount)
    when_replicated(page.section("Maintenance")[0], server)
    page.assert_complete()
    laptop.type(f"{LARGE_FILE} >/mnt/dfs/later && sync /mnt/dfs/later")

    # That host has the leader, and the store with the original of the old data.
    server.switch_off()
    laptop.type(f"{LARGE_FILE} >/mnt/dfs/last && sync /mnt/dfs/last")
    assert laptop.type("cat /mnt/dfs/small") == "small\n"
    assert laptop.type("cat /mnt/dfs/open") == "before\nafter\n"
    for name in "large", "later", "last":
        laptop.type(f"dfs cat --server {NAME_SERVERS} /{name} | cmp - <({LARGE_FILE})")
