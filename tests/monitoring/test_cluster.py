"""The shipped rules and dashboard, against a Prometheus that scrapes a cluster and a mount."""

import itertools
import json
import math
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from deployment import Deployment, new_deployment
from prometheus import ALERTS, DASHBOARD, ROOT, Prometheus
from support import TIMEOUT_S, until

STORES = ["store-1", "store-2"]
# Too large to be stored inline or to arrive with the reply to an open.
FILE_BYTES = 1 << 20
NUMBERS = itertools.count()


@dataclass
class Cluster:
    """A name server, file stores, a mount and Prometheus."""

    site: Deployment
    prometheus: Prometheus

    def traffic(self) -> None:
        """Write through the mount and the command, and read with a cache miss and a hit."""
        mount, number = self.site.directory / "mount", next(NUMBERS)
        (mount / f"written-{number}").write_bytes(os.urandom(FILE_BYTES))
        self.site.upload(f"/uploaded-{number}", FILE_BYTES)
        for _ in range(2):
            assert len((mount / f"uploaded-{number}").read_bytes()) == FILE_BYTES

    def await_no_alert(self) -> None:
        """Back up and scrub, and wait until no alert is pending or firing."""
        self.site.dfs("backup", self.site.directory / "backup")
        self.site.dfs("scrub")
        ages = "dfs_backup_age_seconds >= 0 and dfs_scrub_age_seconds >= 0"
        until("the ages are scraped", lambda: self.prometheus.query(ages))
        healthy = {("ok", "inactive")}
        until(
            "no alert is active",
            lambda: {(r["health"], r["state"]) for r in self.prometheus.rules()} == healthy,
        )


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with new_deployment() as site:
        site.server("names", "--role=name", "--num-file-servers=2", "--replicas=2")
        for store in STORES:
            flags = [
                "--role=store",
                "--host-group",
                store,
                "--name-server",
                site.addresses["names"],
            ]
            site.server(store, *flags)
        until("the cluster is healthy", lambda: site.try_dfs("health").returncode == 0)
        site.mount()
        cluster = Cluster(site, Prometheus(site))
        cluster.traffic()
        yield cluster


def test_rules_are_valid_and_have_remedies(cluster: Cluster) -> None:
    command = ["promtool", "check", "rules", "--lint-fatal", str(ALERTS)]
    subprocess.run(command, check=True, timeout=TIMEOUT_S)
    for rule in cluster.prometheus.rules():
        assert rule["annotations"].keys() == {"summary", "remedy"}, rule["name"]


def test_metrics_of_every_process_pass_promtool(cluster: Cluster) -> None:
    for name in cluster.site.endpoints:
        cluster.site.lint(name)


def test_manual_lists_every_metric_and_alert(cluster: Cluster) -> None:
    manual = set(re.findall(r"`(\w+)", (ROOT / "docs/admin/monitoring.md").read_text()))
    text = "".join(cluster.site.scrape(name) for name in cluster.site.endpoints)
    assert set(re.findall(r"(?m)^# TYPE (\w+)", text)) - manual == set()
    assert {rule["name"] for rule in cluster.prometheus.rules()} - manual == set()


def test_every_dashboard_query_returns_numbers(cluster: Cluster) -> None:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    left = {target["expr"] for panel in panels for target in panel.get("targets", [])}
    assert len(left) > 30

    def all_have_data() -> bool:
        cluster.traffic()
        for expression in list(left):
            values = cluster.prometheus.query(expression.replace("$__rate_interval", "1m"))
            if values and all(map(math.isfinite, values)):
                left.remove(expression)
        print("without data:", left)
        return not left

    until("every query has data", all_have_data)


def test_every_series_of_an_alert_exists(cluster: Cluster) -> None:
    for rule in cluster.prometheus.rules():
        selectors = re.findall(r"\b(?:dfs_\w+|up\b)(?:\{[^}]*\})?", rule["query"])
        assert selectors, rule["name"]
        # This cluster has no standby; the tests of a server check that series.
        for selector in set(selectors) - {"dfs_standby_ready"}:
            assert cluster.prometheus.query(f"last_over_time({selector}[5m])"), selector


def test_every_failing_check_has_an_alert(cluster: Cluster, tmp_path: Path) -> None:
    reported = {
        check["check"] for check in json.loads(cluster.site.try_dfs("health", "--json").stdout)
    }
    exported = re.findall(r'dfs_health_status\{check="(\w+)"', cluster.site.scrape("names"))
    # The command makes these itself. They only inform, or have one of the series below.
    local = {"clients", "leases", "locks", "server", "mount", "store-access"}
    assert reported - set(exported) <= local
    failures = [(f'dfs_health_status{{check="{name}"}}', 2) for name in [*exported, "future"]]
    failures += [('up{job="dfs"}', 0), ("dfs_mount_connected", 0), ("dfs_mount_cache_failed", 1)]
    failures += [("dfs_mount_stores_unreachable", 1), ("dfs_mount_recovered_files", 1)]
    failures += [("dfs_mount_unsaved_age_seconds", 3600)]
    fires = {"expr": 'count(ALERTS{alertstate="firing"}) > bool 0', "eval_time": "10m"}
    tests = [
        {
            "name": series,
            "interval": "1m",
            "input_series": [{"series": series, "values": f"{value}+0x10"}],
            "promql_expr_test": [{**fires, "exp_samples": [{"labels": "{}", "value": 1}]}],
        }
        for series, value in failures
    ]
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    command = ["promtool", "test", "rules", str(tmp_path / "tests.yml")]
    subprocess.run(command, check=True, timeout=TIMEOUT_S)


def test_bytes_are_counted_by_stores_leader_and_mount(cluster: Cluster) -> None:
    site = cluster.site
    for store in STORES:
        assert site.samples(store)['dfs_filestore_io_bytes_total{op="write"}'] >= 2 * FILE_BYTES
    keys = [f'dfs_store_io_bytes_total{{store="{site.addresses[s]}",op="write"}}' for s in STORES]
    until(
        "the heartbeats arrive",
        lambda: all(site.samples("names")[key] >= 2 * FILE_BYTES for key in keys),
    )
    assert site.samples("mount")["dfs_mount_sent_bytes_total"] >= FILE_BYTES
    assert site.samples("mount")["dfs_mount_received_bytes_total"] >= FILE_BYTES


def test_alerts_follow_backup_scrub_and_a_killed_store(cluster: Cluster) -> None:
    site, firing = cluster.site, cluster.prometheus.firing
    missing = {"DfsBackupMissing", "DfsScrubMissing"}
    until("the missing backup and scrub alert", lambda: missing <= firing().keys())
    cluster.await_no_alert()

    site.kill("store-2")
    down = {"DfsStoreDown", "DfsServerDown", "DfsDataUnderReplicated", "DfsHealthCheckFailed"}
    until("the killed store alerts", lambda: down <= firing().keys())
    until("only that store alerts", lambda: len(cluster.prometheus.query("dfs_store_up == 0")) == 1)
    assert site.addresses["store-2"] in firing()["DfsStoreDown"]["annotations"]["summary"]
    site.start("store-2")
    until("the alerts of the store end", lambda: not down & firing().keys())

    site.kill("names")
    lost = {"DfsNoLeader", "DfsMountDisconnected"}
    until("the killed name server alerts", lambda: lost <= firing().keys())
