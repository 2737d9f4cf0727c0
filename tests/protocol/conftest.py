"""Fixtures: the processes of a test, and a cluster that runs during all tests."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from basic_store import BasicStore
from servers import Site


@contextmanager
def new_site() -> Iterator[Site]:
    """Provide a site, and print its logs afterwards. pytest shows them for a failed test."""
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory))
        with site.cleanup:
            yield site
        for name in site.commands:
            print(f"== {name}\n{site.log(name)[-4000:]}")


@pytest.fixture
def site() -> Iterator[Site]:
    """Provide a site without processes."""
    with new_site() as site:
        yield site


@pytest.fixture(scope="session", autouse=True)
def slow_member() -> Iterator[tuple[Site, BasicStore]]:
    """Provide a basic store with real timers. Its heartbeats pass while the other tests run."""
    with new_site() as site:
        site.name_server(1, timers=None)
        store = site.basic_store()
        store.join()
        yield site, store


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the test that waits for the heartbeats of `slow_member` last."""
    items.sort(key=lambda item: "slow_heartbeats" in item.name)
