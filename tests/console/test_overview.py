"""The administrator's overview."""

import fcntl
import itertools
import os
import random
import re
import signal
from pathlib import Path

import pytest
from playwright.sync_api import Route, expect

from console import Console
from servers import Site
from support import until


def test_single_server_and_its_outage(site: Site, console: Console) -> None:
    site.start()
    console.page.goto(f"{site.link}#server")
    expect(console.card("Free space")).to_contain_text("iB")
    expect(console.card("Health")).to_contain_text("All checks pass")
    expect(console.card("Requests")).to_contain_text(re.compile(r"HTTP [\d.]+/s"))
    expect(console.card("File stores")).to_be_hidden()
    site.server.kill()
    expect(console.card("Health")).to_contain_text("unreachable")
    expect(console.card("Free space")).to_contain_text("no data")


def test_frozen_server_does_not_pass_the_checks(site: Site, console: Console) -> None:
    site.start()
    console.page.clock.install()
    console.page.goto(f"{site.link}#server")
    expect(console.card("Health")).to_contain_text("All checks pass")
    site.server.send_signal(signal.SIGSTOP)
    console.page.clock.fast_forward(10_000)
    expect(console.card("Health")).to_contain_text("does not respond")


def test_killed_store_is_shown_with_a_remedy(site: Site, console: Console) -> None:
    site.env["DFS_TEST_TIMERS"] = "repair=1s,session=2s"
    site.start_open("--role=name", "--num-file-servers=2", "--replicas=2")
    (address, process), _ = site.start_store(), site.start_store()
    console.page.goto(f"{site.link}#server")
    expect(console.card("File stores")).to_contain_text("2 of 2 up")
    process.kill()
    problem = console.card("Health").get_by_role("alert").filter(has_text=address).first
    expect(problem).to_contain_text("Remedy")
    expect(console.row(address)).to_contain_text("down")
    expect(console.card("File stores")).to_contain_text("1 of 2 up")


def test_dead_store_is_down_before_its_registration_expires(site: Site, console: Console) -> None:
    site.env["DFS_TEST_TIMERS"] = "session=600s"
    site.start_open("--role=name", "--num-file-servers=2", "--replicas=2")
    (address, process), _ = site.start_store(), site.start_store()
    until("both stores have registered", lambda: len(site.json("stores")["stores"]) == 2)
    # The health check contacts the stores in order to verify replicas.
    site.write("file", random.randbytes(256 << 10))
    process.kill()
    process.wait()
    console.page.goto(f"{site.link}#server")
    expect(console.card("File stores")).to_contain_text("1 of 2 up")
    expect(console.row(address)).to_contain_text("down")


def test_replication_shows_its_progress(site: Site, console: Console) -> None:
    site.env["DFS_TEST_TIMERS"] = "repair=1s,session=2s"
    site.start_open("--role=name", "--num-file-servers=2", "--replicas=2")
    (_, process), _ = site.start_store(), site.start_store()

    def replicas() -> list[int]:
        return [store["copies"] for store in site.json("stores")["stores"]]

    # That is one record, and the last segment of the log.
    until("both stores have the copy of the metadata", lambda: replicas() == [2, 2])
    site.write("file", random.randbytes(256 << 10))
    until("both stores have the file too", lambda: replicas() == [3, 3])
    process.kill()
    console.page.goto(f"{site.link}#server")
    stores = console.card("File stores")
    expect(stores).to_contain_text("3 replicas to create")
    progress = stores.get_by_role("progressbar", name="Replication")
    expect(progress).to_have_js_property("position", 0.5)
    site.start_store()
    expect(stores).to_contain_text("idle; the target is 2 replicas")
    expect(progress).to_be_hidden()


def test_rebalancing_shows_its_progress(site: Site, console: Console) -> None:
    # At this rate, the rebalancing outlasts the test.
    site.start_open("--role=name", "--num-file-servers=1", "--replicas=1", "--rebalance-rate=64K")
    site.start_store()
    until("the store has registered", lambda: site.json("stores")["stores"])
    for number in range(24):
        site.write(f"file{number}", random.randbytes(1 << 20))
    address, _ = site.start_store()
    console.page.goto(f"{site.link}#server")
    stores = console.card("File stores")
    expect(stores).to_contain_text(re.compile(r"[KM]iB moved, about [\d.]+ MiB left"))
    expect(stores.get_by_role("progressbar", name="Rebalancing")).to_be_visible()
    expect(console.row(address)).to_contain_text("ok")


@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="needs /dev/fuse")
def test_client_is_shown_with_its_lease_and_locks(site: Site, console: Console) -> None:
    site.start_with({"database": b"", "report": b""}, "--http-user=root", secured=False)
    mount = site.mount()
    site.request("PUT", f"locks/{site.json('stat/report')['inode']}?client=job&mode=w")
    inode = site.json("stat/database")["inode"]
    with (mount / "database").open("r+b", buffering=0) as file:
        file.write(b"data")
        fcntl.lockf(file, fcntl.LOCK_EX, 100, 10)
        until("the server has both locks", lambda: len(site.json("locks")) == 2)
        console.page.goto(f"{site.link}#server")
        client = re.compile(re.escape(str(mount)))
        expected: dict[str, list[str | re.Pattern[str]]] = {
            "Clients": [client, "active", re.compile(r"\d+")],
            "Leases": [f"{inode}", client, "write", "held"],
            "Locks": [
                f"inode {inode}",
                client,
                f"{os.getpid()}",
                "fcntl, write, bytes 10\N{EN DASH}109",
                "held",
            ],
        }
        for title, cells in expected.items():
            row = console.card(title).get_by_role("row").filter(has_text=client)
            expect(row.get_by_role("cell")).to_have_text(cells)
    persistent = console.row("/report").get_by_role("cell")
    expect(persistent).to_have_text(["/report", "HTTP job", "", "persistent, write", "held"])


def test_charts_and_ages_follow_the_real_server(site: Site, console: Console) -> None:
    local = site.directory / "local"
    site.start_open()
    site.dfs("scrub")
    site.dfs("backup", site.directory / "backup")
    console.page.goto(f"{site.link}#server")
    pending = {
        "Throughput": r"Read [\d.]+ [KM]iB/sWrite [\d.]+ [KM]iB/s",
        "Latency": r"Median [\d.]+ .?s95th percentile [\d.]+ .?s",
        "Requests": r"Clients [\d.]*[1-9][\d.]*/s",
    }

    def charts_have_shown_traffic() -> bool:
        # `put` and `get` skip a file that is up to date.
        local.write_bytes(random.randbytes(256 << 10))
        site.dfs("put", local, "/file")
        site.dfs("get", "/file", site.directory / "copy")
        for title, pattern in list(pending.items()):
            if re.search(pattern, console.card(title).text_content() or ""):
                del pending[title]
        return not pending

    until("each chart has shown traffic", charts_have_shown_traffic)
    for title in ["Last backup", "Last scrub"]:
        expect(console.card(title)).to_contain_text(re.compile(r"\d+ (s|min) ago"))


def test_charts_show_the_change_between_scrapes(site: Site, console: Console) -> None:
    scrapes = itertools.count(1)

    def metrics(route: Route) -> None:
        n = next(scrapes)
        # The totals include many old slow calls, which must not count.
        buckets = {"0.001": 0, "0.003": 100 * n, "+Inf": 100 * n + 5000}
        lines = [
            *(
                f'dfs_rpc_duration_seconds_bucket{{op="a",le="{b}"}} {c}'
                for b, c in buckets.items()
            ),
            f'dfs_rpc_duration_seconds_bucket{{op="http.get",le="+Inf"}} {1000 * n}',
            f'dfs_client_io_bytes_total{{op="write"}} {n}',
            f'dfs_store_io_bytes_total{{store="s",op="write"}} {n << 28}',
            "dfs_backup_age_seconds 7200",
            "dfs_scrub_age_seconds -1",
        ]
        route.fulfill(body="\n".join(lines))

    site.start()
    console.page.route("**/metrics", metrics)
    console.page.goto(f"{site.link}#server")
    expect(console.card("Latency")).to_contain_text("Median 2 ms95th percentile 2.9 ms")
    expect(console.card("Throughput")).to_contain_text(re.compile(r"Read 0 B/sWrite [\d.]+ MiB/s"))
    expect(console.card("Requests")).to_contain_text("Clients no data")
    expect(console.card("Last backup")).to_contain_text("2 h ago")
    expect(console.card("Last scrub")).to_contain_text("never")
