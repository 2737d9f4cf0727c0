"""A basic third-party store as a member of a cluster."""

import json
import os

from basic_store import BasicStore
from servers import Site, until
from wire import create, ok, pb, read

LARGE = os.urandom((4 << 20) + 70_000)


def test_basic_store_works_in_chains_repairs_and_drains(site: Site) -> None:
    site.name_server(1, "--replicas=2")
    own = site.store()
    site.await_members(1)
    site.put("/early", b"early")
    site.upload("/large", LARGE)
    basic = site.basic_store()
    basic.join(heartbeat_s=0.2)
    for path, chain in (("/first", [basic.address, own]), ("/last", [own, basic.address])):
        create(chain, path, site.allocate(path).version, LARGE)
    site.upload("/changed", b"by another client")
    files = {"/early": b"early", "/first": LARGE, "/last": LARGE, "/large": LARGE}
    objects = [extent.object for path in files for extent in site.locate(path).extents]
    names = {f"{name.ino}.{name.born}.{name.n}" for name in objects} | {"/early"}
    until("the basic store has every replica", lambda: names <= set(basic.held))
    for path, data in (files | {"/changed": b"by another client"}).items():
        assert all(read(store, path)[1] == data for store in site.locate(path).stores)
    site.dfs("fsck", "--data")

    ok(site.names.Drain(pb.DrainReq(store=own)))
    until("the other store is empty", lambda: site.members()[own].copies == 0)
    site.kill(own)
    assert {path: site.dfs("cat", path) for path in files} == files
    ok(site.names.Drain(pb.DrainReq(store=basic.address)))
    assert site.members()[basic.address].copies > 0, "it holds the only replicas"


def test_store_with_slow_heartbeats_and_zero_quantities_is_usable(
    slow_member: tuple[Site, BasicStore],
) -> None:
    site, store = slow_member
    until("two heartbeats have passed", lambda: store.heartbeats >= 2)
    [listed] = json.loads(site.dfs("stores", "--json"))["stores"]
    assert (listed["address"], listed["state"]) == (store.address, "ok")
    assert site.put("/direct", LARGE).stores == [store.address]
    site.upload("/command", LARGE)
    mount = site.mount()
    with (mount / "mounted").open("wb") as file:
        file.write(LARGE)
        file.flush()
        os.fsync(file.fileno())
    reads = store.reads
    assert (mount / "direct").read_bytes() == (mount / "command").read_bytes() == LARGE
    assert site.dfs("cat", "/mounted") == LARGE
    assert store.reads > reads
    site.dfs("health")
    ok(site.names.DoDelete(pb.DoDeleteReq(path="/direct")))
    assert site.files() == ["/command", "/mounted"]
    assert store.registrations == 1
    assert "timed out" not in site.log("names")
