"""Fixtures."""

from collections.abc import Iterator

import pytest

from deployment import Deployment, new_deployment


@pytest.fixture
def site() -> Iterator[Deployment]:
    """Provide a deployment without processes."""
    with new_deployment() as deployment:
        yield deployment


@pytest.fixture
def single(site: Deployment) -> Deployment:
    """Provide a single server."""
    site.server("names")
    site.await_leader()
    return site
