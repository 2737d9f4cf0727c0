"""The metrics and logs of a mount."""

import fcntl
import json
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from deployment import Deployment
from support import TIMEOUT_S, until


@pytest.mark.parametrize("size", [100, 3_000_000])
def test_data_cache_counts_each_open_for_reading(single: Deployment, size: int) -> None:
    def read() -> tuple[float, float]:
        assert len((mount / "file").read_bytes()) == size
        samples = single.samples("mount")
        prefix = "dfs_mount_data_cache"
        return samples[f"{prefix}_hits_total"], samples[f"{prefix}_misses_total"]

    single.upload("/file", size)
    mount = single.mount()
    assert read() == (0, 1)
    assert read() == (1, 1)
    single.upload("/file", size)
    assert read() == (1, 2)


def test_scrape_shows_unsaved_data_while_the_mount_hangs(single: Deployment) -> None:
    mount = single.mount()
    with (mount / "file").open("wb", buffering=0) as file, ThreadPoolExecutor() as pool:
        file.write(bytes(4096))
        single.processes["names"].send_signal(signal.SIGSTOP)
        try:
            file.write(bytes(4096))
            until("it disconnects", lambda: single.samples("mount")["dfs_mount_connected"] == 0)
            blocked = pool.submit((mount / "other").exists)
            samples = single.samples("mount")
            assert not blocked.done()
        finally:
            single.processes["names"].send_signal(signal.SIGCONT)
    assert samples["dfs_mount_unsaved_files"] == 1
    assert samples["dfs_mount_unsaved_bytes"] >= 4096
    assert samples["dfs_mount_unsaved_age_seconds"] >= 1
    until("it saves", lambda: single.samples("mount")["dfs_mount_unsaved_files"] == 0)


def test_mount_reconnects_while_its_only_call_waits_for_a_lock(single: Deployment) -> None:
    path = single.mount() / "lock"
    with path.open("wb") as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        single.start("waiter", "flock", path, "true")
        until("it waits", lambda: "waits" in single.try_dfs("locks").stdout)
        single.kill("names")
        until("it disconnects", lambda: single.samples("mount")["dfs_mount_connected"] == 0)
        single.start("names")
        until("it reconnects", lambda: single.samples("mount")["dfs_mount_connected"] == 1)
        assert single.processes["waiter"].poll() is None
    assert single.processes["waiter"].wait(TIMEOUT_S) == 0


def test_idle_connection_is_closed_and_blocks_no_scrape(single: Deployment) -> None:
    single.mount()
    host, port = single.endpoints["mount"].split(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as idle:
        single.lint("mount")
        assert idle.recv(1) == b""


def test_port_in_use_fails_the_mount(single: Deployment) -> None:
    path, taken = single.directory / "mount", single.endpoints["names"]
    path.mkdir()
    options = f"cache={single.directory / 'cache'},metrics_listen={taken}"
    arguments: list[str | Path] = [single.addresses["names"], path, "-o", options]
    failed = single.run("dfs-fuse", *arguments)
    assert failed.returncode != 0
    assert f"option 'metrics_listen': cannot listen on {taken}" in failed.stderr
    assert not path.is_mount()

    failed = single.run("dfs-fuse", "-f", *arguments, "-o", "log_format=json")
    assert failed.returncode != 0
    assert taken in json.loads(failed.stderr)["fields"]["failure"]


def test_json_log_has_only_json(single: Deployment) -> None:
    mount = single.mount("log=debug")
    assert not (mount / 'a "quoted"\nname').exists()
    (mount / "file").write_bytes(b"data")
    single.processes["mount"].terminate()
    single.processes["mount"].wait(TIMEOUT_S)
    lines = [json.loads(line) for line in single.log("mount").splitlines()]
    assert "mounted" in [line["fields"].get("message") for line in lines]
