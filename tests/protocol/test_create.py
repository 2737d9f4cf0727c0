"""`Create`, `Read` and `BumpVersion` at the file stores of dfs."""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from servers import MockLeader, Site, until
from wire import RefusedError, create, listed, messages, ok, pb, read, store_at

OBJECT_BYTES = 4 << 20


def cluster(site: Site, count: int) -> list[str]:
    site.name_server(count)
    stores = [site.store() for _ in range(count)]
    site.await_members(count)
    return stores


def test_single_server_names_its_own_files(site: Site) -> None:
    site.server("names", site.leader)
    until("its store has registered", lambda: site.allocate("/dir/f"))
    for data in (os.urandom(OBJECT_BYTES + 1), b""):
        version = site.put("/dir/f", data).version
        assert read(site.leader, "/dir/f") == (version, data)


@pytest.mark.parametrize("role", ["all", "name"])
def test_create_with_authentication(site: Site, role: str) -> None:
    site.run("dfs-server", "secure", "--data", site.directory / "names")
    site.server("names", site.leader, f"--role={role}")
    until("the name server listens", lambda: site.leader in site.log("names"))
    if role == "name":
        site.joined_store("--name-server", site.leader)
    site.run("dfs", "login", site.invite("admin", "--admin", "--root"))
    names, request = pb.NameServerStub(site.tls(site.leader)), pb.DoCreateReq(path="/f")
    until("a store has registered", lambda: ok(names.DoCreate(request)))
    place, data = ok(names.DoCreate(request)), os.urandom(OBJECT_BYTES + 1)
    header = pb.ObjectHeader(path="/f", version=place.version, capability=place.capability)
    ok(pb.FileStoreStub(site.tls(place.stores[0])).Create(messages(header, data)))
    assert site.dfs("cat", "/f") == data


def test_create_waits_for_a_dead_mount(site: Site) -> None:
    # The session outlasts the timeouts of a store's ordinary requests.
    site.name_server(1, timers="session=12s")
    site.store()
    site.await_members(1)
    os.listdir(site.mount())
    site.kill("mount")
    site.put("/f", b"content")
    assert site.files() == ["/f"]
    assert site.dfs("cat", "/f") == b"content"


def test_create_without_a_leader_is_acknowledged_only_with_its_name(site: Site) -> None:
    [store] = cluster(site, 1)
    place = site.allocate("/f")
    site.kill("names")
    with ThreadPoolExecutor() as pool:
        writing = pool.submit(create, [store], "/f", place.version, b"content")
        until("the file is stored", lambda: "/f" in listed(store))
        # A failed read has taken at least as long as the store's first request for a name.
        with pytest.raises(RefusedError):
            read(store, "/missing")
        assert not writing.done()
        site.start("names")
        writing.result()
    assert site.files() == ["/f"]


def test_create_fails_if_the_file_cannot_get_its_name(site: Site) -> None:
    stores = cluster(site, 2)
    place = site.allocate("/d")
    site.dfs("mkdir", "/d")
    with pytest.raises(RefusedError):
        create(stores, "/d", place.version, b"content")
    old, new = site.allocate("/f"), site.allocate("/f")
    create(stores[:1], "/f", new.version, b"new")
    with pytest.raises(RefusedError, match="STALE_VERSION"):
        create(stores[1:], "/f", old.version, b"old")
    assert site.files() == ["/f"]
    assert site.dfs("cat", "/f") == b"new"


def test_interrupted_create_leaves_no_partial_file_in_the_chain(site: Site) -> None:
    stores = cluster(site, 2)
    site.put("/f", b"complete")
    version, cancelled = site.allocate("/f").version, threading.Event()

    def stream() -> Iterator[Any]:
        header = pb.ObjectHeader(path="/f", version=version, chain=stores[1:])
        yield from messages(header, bytes(OBJECT_BYTES + 1))
        cancelled.wait()

    first = store_at(stores[0])
    call = first.Create.future(stream())
    until(
        "data has arrived", lambda: any(c.len == OBJECT_BYTES for c in listed(stores[1]).values())
    )
    call.cancel()
    cancelled.set()
    for path in ("/later", "/last"):
        create(stores, path, site.allocate(path).version, b"x")
    assert [listed(store)["/f"].len for store in stores] == [8, 8]
    assert site.dfs("cat", "/f") == b"complete"


def test_empty_file_is_read_with_the_version_it_was_written_with(site: Site) -> None:
    stores = cluster(site, 2)
    site.put("/empty", b"not yet")
    version = site.put("/empty", b"").version
    assert site.locate("/empty").version == version
    assert [read(store, "/empty") for store in stores] == [(version, b"")] * 2
    request = pb.BumpVersionReq(copies=[pb.Copy(name="/empty")], version=version + 5)
    assert ok(store_at(stores[0]).BumpVersion(request)).names == ["/empty"]
    site.kill("names")
    assert read(stores[0], "/empty") == (version, b"")
    site.start("names")
    site.await_members(2)
    assert read(stores[0], "/empty") == (version, b"")


def test_bump_version_needs_only_names_and_reports_what_it_did_not_change(site: Site) -> None:
    [store] = cluster(site, 1)
    born = site.put("/a", b"content").version
    for path in ("/b", "/deleted", "/newer"):
        site.put(path, b"")
    ok(site.names.DoDelete(pb.DoDeleteReq(path="/deleted")))
    deleted = listed(store)["/deleted"]

    def bump(version: int, *copies: Any) -> tuple[list[str], list[str]]:
        reply = ok(store_at(store).BumpVersion(pb.BumpVersionReq(copies=copies, version=version)))
        return list(reply.names), list(reply.unchanged)

    assert bump(900, pb.Copy(name="/newer")) == (["/newer"], [])
    paths = ["/a", "b", "/missing", "/deleted", "/newer", "/../bad"]
    assert bump(500, *(pb.Copy(name=path) for path in paths)) == (["/a", "b", "/newer"], paths[2:])
    assert bump(600, pb.Copy(name="/a", len=1), pb.Copy(name="/b", born=born)) == ([], ["/a", "/b"])
    with pytest.raises(RefusedError, match="limit"):
        bump(2**63, pb.Copy(name="/a"))
    held, part = listed(store), site.locate("/a").extents[0].object
    names = ["/a", f"{part.ino}.{part.born}.{part.n}", "/b", "/newer"]
    assert [held[name].version for name in names] == [500, 500, 500, 900]
    assert held["/deleted"] == deleted
    assert read(store, "/a") == (born, b"content")


def hang(context: Any) -> Any:
    ended = threading.Event()
    if context.add_callback(ended.set):
        ended.wait()
    return pb.AddCopyRep()


def fail(context: Any) -> Any:
    return pb.AddCopyRep(fail=pb.Fail(code=pb.ERROR_CODE_RETRY))


@pytest.mark.parametrize("fault", [hang, fail])
def test_report_that_was_not_accepted_is_repeated(site: Site, fault: Any) -> None:
    leader = MockLeader(site)
    store = site.store("--name-server", leader.address)
    until("the store has registered", lambda: leader.registrations)
    leader.fault = fault
    create([store], "/f", 1, b"", passed_on=True)
    until("the report has arrived", lambda: "/f" in leader.reported)
    assert leader.fault is None


def test_regression_huge_version_leaves_room_for_later_writes(site: Site) -> None:
    stores = cluster(site, 2)
    with pytest.raises(RefusedError, match="its version is above"):
        create(stores, "/huge", 2**62, b"content")
    site.put("/f", b"later")
    assert site.dfs("cat", "/f") == b"later"
