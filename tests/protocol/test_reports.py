"""How the reports of a third-party store change the namespace."""

import os
from collections.abc import Callable
from typing import Any

import pytest

from basic_store import BasicStore
from servers import Site, until
from wire import RefusedError, create, ok, pb, read

Report = Callable[[Site, BasicStore, list[Any]], None]


def add(site: Site, store: BasicStore, copies: list[Any]) -> None:
    for copy in copies:
        store.report(copy)
    settle(site, store, store.report)


def register(site: Site, store: BasicStore, copies: list[Any]) -> None:
    # A registration settles its paths concurrently, but one registration after the other.
    for _ in range(2):
        settle(site, store, lambda _: store.register())


def settle(site: Site, store: BasicStore, send: Callable[[Any], None]) -> None:
    """Report one more file, wait for it, and delete it."""
    until("the name server is ready", lambda: site.allocate("/marker"))
    send(store.keep("/marker", site.allocate("/marker").version))
    until("the last report was applied", lambda: "/marker" in site.files())
    ok(site.names.DoDelete(pb.DoDeleteReq(path="/marker")))


def member(site: Site) -> BasicStore:
    site.name_server(1, "--replicas=1")
    store = site.basic_store()
    store.join(heartbeat_s=0.2)
    return store


@pytest.mark.parametrize("report", [add, register])
def test_file_that_is_reported_without_a_length_is_not_empty(site: Site, report: Report) -> None:
    store, data = member(site), os.urandom(100_000)
    until("the name server is ready", lambda: site.allocate("/file"))
    report(site, store, [store.keep("/file", site.allocate("/file").version, data, len=0)])
    until("the file appears", lambda: "/file" in site.files())
    assert ok(site.names.DoRead(pb.DoReadReq(path="/file"))).size == len(data)


@pytest.mark.parametrize("report", [add, register])
def test_reported_path_appears_unless_something_newer_exists(site: Site, report: Report) -> None:
    store, other = member(site), site.basic_store()
    other.keep("/deleted", 31, tombstone=True)
    other.keep("/newer", 31, b"newer")
    other.keep("/older", 29, b"older")
    other.keep("/again", 29, tombstone=True)
    large = os.urandom((4 << 20) + 5)
    files = {"/dir/large": large, "/empty": b"", "/older": b"30", "/again": b"30"}
    written = files | {"/deleted": b"30", "/newer": b"30"}
    copies = [store.keep(path, 30, data) for path, data in written.items()]
    other.join(heartbeat_s=0.2)
    report(site, store, copies)
    files["/newer"] = b"newer"
    until("all files have appeared", lambda: site.files() == sorted(files))
    until("the newer version has arrived", lambda: site.locate("/older").version == 30)
    assert {path: site.dfs("cat", path) for path in files} == files
    assert site.locate("/empty").version == 30
    assert site.allocate("/newer").version > 31


@pytest.mark.parametrize("report", [add, register])
def test_version_below_minver_does_not_appear(site: Site, report: Report) -> None:
    store = member(site)
    store.stop_heartbeats()
    site.kill("names")
    (site.directory / "names/minver").write_text("20\n")
    (site.directory / "names/maxver").write_text("10\n")
    site.start("names")
    store.register()
    # This store does not apply `minver` itself.
    store.minver, store.obey = 0, lambda reply: None  # type: ignore[method-assign]
    copies = [store.keep("/below", 19), store.keep("/at", 20), store.keep("/up", 20, born=15)]
    store.report(copies[1])
    report(site, store, copies)
    assert site.files() == ["/at", "/up"]


def test_version_is_named_only_once(site: Site) -> None:
    store = member(site)
    paths = ["/changed", "/empty", "/moved", "/removed"]
    copies = [store.keep(path, 5, b"" if path == "/empty" else b"old") for path in paths]
    add(site, store, copies)
    until("all files have appeared", lambda: site.files() == paths)
    site.dfs("rm", "/removed", "/empty")
    site.dfs("mv", "/moved", "/elsewhere")
    site.upload("/changed", b"new")
    site.dfs("gc")
    for copy in copies:
        copy.version = 9
        store.report(copy, is_new=True)
    site.kill("names")
    site.start("names")
    register(site, store, copies)
    assert site.files() == ["/changed", "/elsewhere"]
    assert site.dfs("cat", "/changed", "/elsewhere") == b"newold"
    add(site, store, [store.keep("/removed", site.allocate("/x").version, b"again")])
    assert site.dfs("cat", "/removed") == b"again"


def test_record_of_a_path_is_removed_once_nothing_needs_it(site: Site) -> None:
    site.name_server(1, timers="repair=1s,session=2s,collection=30ms")
    store, paths = site.basic_store(), ["/current", "/gone", "/held"]
    store.join(heartbeat_s=0.2)
    add(site, store, [store.keep(path, 5) for path in paths])
    until("all files have appeared", lambda: site.files() == paths)
    site.dfs("rm", "/gone", "/held")
    site.kill("names")
    held = store.keep("/held", 1000, born=5)
    (site.directory / "names/minver").write_text("1000\n")
    site.start("names")
    # Those of /gone and /marker.
    until("two records are removed", lambda: "removed=2" in site.log("names"))
    store.report(held, is_new=True)
    assert site.files() == ["/current"]
    assert site.locate("/current").version == 5


def test_other_content_is_replaced_only_for_a_client(site: Site) -> None:
    store = member(site)
    for path in ("/allocated", "/kept", "/new"):
        site.upload(path, b"mine")
    copies = [store.keep("/kept", 50, b"store"), store.keep("/new", 50, b"store")]
    add(site, store, [*copies, store.keep("/allocated", site.allocate("/allocated").version)])
    store.report(copies[1], is_new=True)
    assert [site.dfs("cat", path) for path in site.files()] == [b"", b"mine", b"store"]
    site.dfs("rm", "/kept")
    register(site, store, copies)
    assert site.files() == ["/allocated", "/new"]


def test_tombstone_removes_only_the_file_that_it_covers(site: Site) -> None:
    store, paths = member(site), ["/changed", "/empty", "/full"]
    add(site, store, [store.keep(path, 5, b"" if path == "/empty" else b"old") for path in paths])
    until("all files have appeared", lambda: site.files() == paths)
    site.upload("/changed", b"new")
    add(site, store, [store.keep(path, 6, tombstone=True) for path in paths])
    until("the files are gone", lambda: site.files() == ["/changed"])


def test_only_members_and_wellformed_reports_name_files(site: Site) -> None:
    store, outsider = member(site), site.basic_store()
    for is_new in (False, True):
        with pytest.raises(RefusedError, match="not registered"):
            outsider.report(outsider.keep("/outside", 5), is_new)
    for bad in (store.keep("/a/../b", 5), store.keep("/huge", 2**64 - 1)):
        with pytest.raises(RefusedError):
            store.report(bad)
    store.report(pb.Copy(name="/lost", version=5, len=3))
    store.report(pb.Copy(name="/lost-without-a-length", version=5))
    store.keep("/relative", 5)
    store.report(pb.Copy(name="relative", version=5))
    until("the file has appeared", lambda: site.files() == ["/relative"])
    register(site, store, [])
    assert site.files() == ["/relative"]


def test_file_from_the_rest_of_a_chain_appears(site: Site) -> None:
    site.name_server(1)
    store = site.store()
    site.await_members(1)
    version = site.allocate("/f").version
    create([store], "/f", version, b"content", passed_on=True)
    until("the file has appeared", lambda: site.files() == ["/f"])
    assert read(store, "/f") == (version, b"content")
