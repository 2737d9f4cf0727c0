"""How a file store follows `/leader` and `/minver`."""

import socket
import subprocess
from collections.abc import Iterator
from typing import Any

import crc32c
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl

from conftest import new_site
from servers import POSTGRESQL, ZOOKEEPER, MockLeader, Site, until
from wire import TIMEOUT_S, listed

# The address of ZooKeeper, a client of it, and the URL of PostgreSQL.
Services = tuple[str, Any, str]


@pytest.fixture(scope="module")
def ensemble() -> Iterator[Services]:
    if not (ZOOKEEPER.exists() and POSTGRESQL.exists()):
        pytest.skip("requires ZooKeeper and PostgreSQL (apt install libzookeeper-java postgresql)")
    with new_site() as site:
        address, postgresql = site.zookeeper(), site.postgresql()
        client = KazooClient(address, timeout=10, connection_retry={"max_tries": -1, "backoff": 1})
        client.start(TIMEOUT_S)
        yield address, client, postgresql
        client.stop()


class Nodes:
    """The nodes and the database of one cluster."""

    def __init__(self, ensemble: Services, path: str) -> None:
        self.flag = f"--oracle=zookeeper://{ensemble[0]}{path}"
        self.client, self.path = ensemble[1], path
        self.metadata = f"{ensemble[2]}{path}"
        create = [f"{POSTGRESQL}/createdb", f"--maintenance-db={ensemble[2]}/postgres", path[1:]]
        subprocess.run(create, check=True)

    def get(self, name: str) -> str:
        """Return the text of a node."""
        return str(self.client.get(f"{self.path}/{name}")[0].decode())

    def put(self, name: str, text: str) -> None:
        """Set a node, or create it."""
        path = f"{self.path}/{name}"
        if self.client.exists(path):
            self.client.set(path, text.encode())
        else:
            self.client.create(path, text.encode(), makepath=True)

    def await_applied(self, site: Site) -> None:
        """Wait until a store has acted on the present nodes, by sending it to a new leader."""
        leader = MockLeader(site)
        self.put("leader", f"{leader.address}\nhost\n")
        until("the store has seen the nodes", lambda: leader.heartbeats)
        self.client.delete(f"{self.path}/leader")


@pytest.fixture
def nodes(ensemble: Services, request: pytest.FixtureRequest) -> Nodes:
    return Nodes(ensemble, f"/{request.node.name[:60]}")


def quarantined(site: Site, store: str) -> int:
    return len(list((site.directory / store).glob("objects/quarantine/*")))


def stop_leader(site: Site, nodes: Nodes) -> None:
    site.kill("names")
    nodes.client.delete(f"{nodes.path}/leader")


def test_store_leaves_a_leader_that_still_answers(site: Site, nodes: Nodes) -> None:
    site.store(nodes.flag)
    for leader in (MockLeader(site), MockLeader(site)):
        nodes.put("leader", f"{leader.address}\nhost\n")
        until("the store has registered", lambda: leader.registrations)  # noqa: B023


def test_minver_of_the_own_file_system_quarantines_and_loses_nothing(
    site: Site, nodes: Nodes
) -> None:
    site.name_server(1, nodes.flag, "--metadata", nodes.metadata)
    until("there is a leader", lambda: nodes.client.exists(f"{nodes.path}/leader"))
    assert nodes.get("minver") == "0"
    store = site.store(nodes.flag)
    site.await_members(1)
    site.put("/f", b"content")
    stop_leader(site, nodes)
    identity = nodes.get("identity")
    # The record of file system 1 at position 0.
    for foreign in ("0000000000000001 0 0 " + checksum("0000000000000001 0 0"), "corrupt"):
        nodes.put("identity", foreign)
        nodes.put("minver", "1000")
        nodes.await_applied(site)
        assert "/f" in listed(store)
    nodes.put("identity", identity)
    nodes.put("minver", "1001")
    until("the replicas are out of service", lambda: not listed(store))
    assert quarantined(site, store) > 0
    site.start("names")
    site.await_members(1)
    assert site.dfs("cat", "/f") == b"content"
    # The leader does not know this value, and learns it from the store.
    nodes.put("minver", "2000")
    until("versions are above minver", lambda: site.allocate("/g").version > 2000)
    site.await_members(1)
    site.put("/g", b"more")
    assert site.dfs("cat", "/f", "/g") == b"contentmore"


def checksum(text: str) -> str:
    return f"{crc32c.crc32c(text.encode()):08x}"


def test_with_authentication_the_path_is_read_only_for_others(site: Site, nodes: Nodes) -> None:
    site.run("dfs-server", "secure", "--data", site.directory / "names")
    site.name_server(1, nodes.flag, "--metadata", nodes.metadata)
    until("the name server listens", lambda: site.leader in site.log("names"))
    assert nodes.get("leader").startswith(site.leader)
    for name in "leader", "minver", "new":
        with pytest.raises(NoAuthError):
            nodes.put(name, "1000")


def test_with_authentication_only_the_leader_raises_minver(site: Site, nodes: Nodes) -> None:
    # The name server keeps an administrator's ACL, which here admits the test.
    nodes.client.create(nodes.path, acl=[make_acl("ip", "127.0.0.1", all=True)])
    site.run("dfs-server", "secure", "--data", site.directory / "names")
    site.name_server(1, nodes.flag, "--metadata", nodes.metadata)
    until("the name server listens", lambda: site.leader in site.log("names"))
    store = site.joined_store(nodes.flag)
    until("the store has registered", lambda: "registered with" in site.log(store))
    stop_leader(site, nodes)
    nodes.put("minver", "1000")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_S)
        for _ in range(2):
            nodes.put("leader", f"127.0.0.1:{listener.getsockname()[1]}\nhost\n")
            listener.accept()[0].close()
    nodes.client.delete(f"{nodes.path}/leader")
    assert "minver was raised" not in site.log(store)
    site.start("names")
    until("the leader has confirmed minver", lambda: "minver was raised" in site.log(store))


def test_moved_metadata_remembers_what_was_named(site: Site, nodes: Nodes) -> None:
    site.name_server(1)
    store = site.basic_store()
    store.join(heartbeat_s=0.2)
    version = site.put("/empty", b"").version
    site.put("/removed", b"")
    site.dfs("rm", "/removed")
    site.kill("names")
    site.run("dfs-server", "metadata", "--data", site.directory / "names", "--to", nodes.metadata)
    store.keep("/unreported", version + 100, b"written meanwhile")
    site.name_server(1, nodes.flag, "--metadata", nodes.metadata)
    until("the new file has appeared", lambda: "/unreported" in site.files())
    store.report(store.held["/removed"][0], is_new=True)
    assert site.files() == ["/empty", "/unreported"]
    assert site.locate("/empty").version == version
    assert site.dfs("cat", "/unreported") == b"written meanwhile"
