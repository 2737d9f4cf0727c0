"""Fixtures: one Chromium for all tests, and a server and a browser profile for each."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, ConsoleMessage, expect, sync_playwright

from console import Console
from servers import Site
from support import TIMEOUT_S


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    """Start the system's Chromium."""
    expect.set_options(timeout=TIMEOUT_S * 1000)
    program = shutil.which("chromium")
    assert program, "chromium is not on PATH"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--no-proxy-server"])


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """Provide a site whose server the test starts."""
    site = Site(tmp_path)
    with site.cleanup:
        yield site


@pytest.fixture
def console(browser: Browser, site: Site) -> Iterator[Console]:
    """Open a tab. A script error, a policy violation or a native dialog fails the test."""
    problems: list[str] = []

    def check_message(message: ConsoleMessage) -> None:
        if "Content Security Policy" in message.text:
            problems.append(message.text)

    with browser.new_context(ignore_https_errors=True, locale="en-GB") as context:
        context.set_default_timeout(TIMEOUT_S * 1000)
        context.on("console", check_message)
        context.on("weberror", lambda error: problems.append(str(error.error)))
        context.on("dialog", lambda dialog: problems.append(f"native dialog: {dialog.message}"))
        yield Console(context.new_page())
    assert not problems
