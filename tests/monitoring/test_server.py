"""The metrics and logs of a single server, and of a name server whose database is down."""

import json
import signal
import subprocess

from deployment import POSTGRESQL, Deployment
from support import TIMEOUT_S, free_address, until

AGES = ["dfs_backup_age_seconds", "dfs_scrub_age_seconds"]


def recorded(site: Deployment) -> list[bool]:
    """Return whether the server knows of a backup and of a scrub."""
    ages = [site.samples("names")[age] for age in AGES]
    assert all(age == -1 or 0 <= age < 600 for age in ages), ages
    return [age >= 0 for age in ages]


def test_single_server_exports_space_bytes_and_latency(single: Deployment) -> None:
    before = single.samples("names")
    single.upload("/file", 300_000)
    single.dfs("get", "/file", single.directory / "download")
    after = single.samples("names")
    for op in ["read", "write"]:
        assert after[f'dfs_client_io_bytes_total{{op="{op}"}}'] >= 300_000
    assert after["dfs_inodes"] == before["dfs_inodes"] + 1
    assert 0 < after["dfs_available_bytes"] < after["dfs_capacity_bytes"]
    assert any(key.startswith("dfs_rpc_duration_seconds_count") for key in after)
    single.lint("names")


def test_ages_survive_a_restart(single: Deployment) -> None:
    single.dfs("fsck")
    assert recorded(single) == [False, False]
    single.dfs("backup", single.directory / "backup")
    assert recorded(single) == [True, False]
    single.dfs("scrub")
    single.kill("names")
    single.start("names")
    single.await_leader()
    assert recorded(single) == [True, True]


def test_corrupt_data_counts_as_an_error_and_its_backup_does_not_count(single: Deployment) -> None:
    single.upload("/file", 300_000)
    files = (single.directory / "names/objects").rglob("*")
    [stored] = [path for path in files if path.is_file() and path.stat().st_size > 300_000]
    with stored.open("r+b") as file:
        file.write(bytes(64))
    errors = 'dfs_errors_total{code="bad_checksum"}'
    assert single.samples("names")[errors] == 0
    assert single.try_dfs("get", "/file", single.directory / "download").returncode == 1
    assert single.samples("names")[errors] > 0
    assert single.try_dfs("backup", single.directory / "backup").returncode == 1
    assert recorded(single) == [False, False]


def check_commits_of_an_idle_server(site: Deployment, url: str) -> None:
    """Require that health and metrics follow a table that refuses writes for a while."""

    def sql(text: str) -> None:
        subprocess.run([POSTGRESQL / "psql", "-c", text, url], check=True, timeout=TIMEOUT_S)

    sql(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql"
        " AS $$ BEGIN RAISE 'refused by the test'; END $$;"
        "CREATE TRIGGER refuse BEFORE INSERT ON xattr EXECUTE FUNCTION refuse()"
    )
    until("health fails", lambda: "refused by the test" in site.try_dfs("health").stdout)
    commits = 'dfs_health_status{check="commits"}'
    assert site.samples("names")[commits] == 2
    sql("DROP TRIGGER refuse ON xattr")
    until("health passes", lambda: site.try_dfs("health").returncode == 0)
    assert site.samples("names")[commits] < 2


def test_scrape_answers_while_postgresql_is_down(site: Deployment) -> None:
    database = free_address()
    site.server("names", "--role=name", f"--metadata=postgresql://dfs@{database}/postgres")
    assert site.samples("names")["dfs_standby"] == 1
    assert site.samples("names")["dfs_standby_ready"] == 0
    site.lint("names")
    site.postgresql(database)
    site.server("store", "--role=store", "--name-server", site.addresses["names"])
    site.await_leader()
    site.dfs("backup", site.directory / "backup")
    assert site.samples("names")["dfs_metadata_up"] == 1
    check_commits_of_an_idle_server(site, f"postgresql://dfs@{database}/postgres")

    site.processes["postgresql"].send_signal(signal.SIGQUIT)
    site.processes["postgresql"].wait(TIMEOUT_S)
    assert site.samples("names")["dfs_metadata_up"] == 0
    assert recorded(site) == [True, False]
    site.lint("names")


def test_json_log_has_only_json_even_after_a_fatal_error(site: Deployment) -> None:
    site.server("names", "--log=debug")
    site.await_leader()
    assert site.try_dfs("stat", '/a "quoted"\nname').returncode == 1
    until("the refusal is logged", lambda: "call refused" in site.log("names"))
    site.kill("names")
    for line in site.log("names").splitlines():
        assert {"timestamp", "level", "fields", "target"} <= json.loads(line).keys()

    (site.directory / "file").touch()
    failed = site.run("dfs-server", "--data", site.directory / "file/data", "--log-format=json")
    assert failed.returncode == 1
    assert [json.loads(line) for line in failed.stderr.splitlines()][-1]["level"] == "ERROR"
