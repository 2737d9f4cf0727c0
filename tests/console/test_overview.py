"""The administrator's overview."""

import itertools
import re

from playwright.sync_api import Route, expect

from console import Console
from servers import Site


def test_single_server_and_its_outage(site: Site, console: Console) -> None:
    site.start()
    console.page.goto(f"{site.url}#server")
    expect(console.card("Free space")).to_contain_text("iB")
    expect(console.card("Health")).to_contain_text("All checks pass")
    expect(console.card("Requests")).to_contain_text(re.compile(r"HTTP [\d.]+/s"))
    expect(console.card("File stores")).to_be_hidden()
    site.server.kill()
    expect(console.card("Health")).to_contain_text("unreachable")
    expect(console.card("Free space")).to_contain_text("no data")


def test_killed_store_is_shown_with_a_remedy(site: Site, console: Console) -> None:
    site.env["DFS_TEST_TIMERS"] = "repair=1s,session=2s"
    site.start("--role=name", "--num-file-servers=2", "--replicas=2")
    (address, process), _ = site.start_store(), site.start_store()
    console.page.goto(f"{site.url}#server")
    expect(console.card("File stores")).to_contain_text("2 of 2 up")
    process.kill()
    problem = console.card("Health").get_by_role("alert").filter(has_text=address).first
    expect(problem).to_contain_text("Remedy")
    expect(console.row(address)).to_contain_text("down")
    expect(console.card("File stores")).to_contain_text("1 of 2 up")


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
    console.page.goto(f"{site.url}#server")
    expect(console.card("Latency")).to_contain_text("Median 2 ms95th percentile 2.9 ms")
    expect(console.card("Throughput")).to_contain_text(re.compile(r"Read 0 B/sWrite [\d.]+ MiB/s"))
    expect(console.card("Requests")).to_contain_text("Clients no data")
    expect(console.card("Last backup")).to_contain_text("2 h ago")
    expect(console.card("Last scrub")).to_contain_text("never")
