"""Recovery without a terminal, and usage and quotas."""

import time
from datetime import datetime

from playwright.sync_api import expect

from console import Console
from servers import Site, write_tree
from support import until


def test_trash_restores_and_purges(site: Site, console: Console) -> None:
    site.start_with({"work/report": b"text", "secret": b""})
    site.request("DELETE", "files/work?recursive=true")
    site.request("DELETE", "files/secret")
    console.page.goto(site.link)
    console.follow("Trash")
    console.click("Restore", console.row("/work"))
    console.submit("Restore")
    console.expect_text("Restored “/work”")
    assert site.read("work/report") == b"text"
    console.click("Delete permanently", console.row("/secret"))
    console.submit("Delete permanently")
    console.expect_text("The trash is empty")


def test_version_is_restored_as_a_copy_and_in_place(site: Site, console: Console) -> None:
    site.start_with({"report.txt": b"draft"})
    site.request("POST", "snapshots/?name=first")
    site.write("report.txt", b"overwritten")
    console.page.goto(site.link)
    console.click("Versions report.txt")
    expect(console.row("current")).to_contain_text("11 Broot:root")
    console.submit("Restore")
    console.dialog.get_by_label("Restore as a copy").check()
    console.submit("Restore")
    console.expect_names("report (restored).txt", "report.txt")
    assert (site.read("report (restored).txt"), site.read("report.txt")) == (
        b"draft",
        b"overwritten",
    )

    console.click("Versions report.txt")
    console.submit("Restore")
    console.submit("Restore")
    console.expect_text("Restored “/report.txt”")
    assert site.read("report.txt") == b"draft"


def test_snapshot_is_taken_browsed_restored_and_deleted(site: Site, console: Console) -> None:
    site.start_with({"work/a": b"old", "work/b": b"old"})
    console.page.goto(f"{site.link}#snapshots/work")
    console.click("Take snapshot")
    console.submit("Take snapshot", {"Name": "monday"})
    expect(console.row("monday")).to_be_visible()
    for name in "abc":
        site.write(f"work/{name}", b"new")

    console.follow("monday")
    console.expect_names("a", "b")
    expect(console.page.get_by_role("button", name="Upload files")).to_have_count(0)
    console.click("Restore a")
    console.submit("Restore")
    console.expect_text("Restored “/work/a”")
    assert (site.read("work/a"), site.read("work/b")) == (b"old", b"new")
    console.click("Restore this directory")
    expect(console.dialog).to_contain_text("The directory “/work” returns to its state of “monday”")
    console.submit("Restore")
    console.expect_text("Restored “/work”")
    console.follow("Return to the current files")
    console.expect_names("a", "b")

    console.follow("Snapshots")
    console.click("Delete snapshot", console.row("monday"))
    expect(console.dialog).to_contain_text("of “/work” and everything below it that root took")
    console.submit("Delete")
    expect(console.row("monday")).to_have_count(0)


def test_file_is_recovered_from_an_earlier_time(site: Site, console: Console) -> None:
    site.start()
    site.write("report", b"good")
    # History has a resolution of one second.
    moment = int(time.time()) + 2
    until("the chosen second has passed", lambda: time.time() > moment + 1)
    site.write("report", b"ruined")
    console.page.goto(f"{site.link}#snapshots/")
    # The input normalizes a time without seconds.
    typed = datetime.fromtimestamp(moment).isoformat().removesuffix(":00")
    console.page.get_by_label("Time", exact=True).fill(typed)
    console.click("Browse")
    console.follow("report")
    expect(console.dialog).to_contain_text("good")
    console.submit("Restore")
    console.submit("Restore")
    console.expect_text("Restored “/report”")
    assert site.read("report") == b"good"


def test_quota_is_set_shown_and_enforced(site: Site, console: Console) -> None:
    site.start_with({"work/a": bytes(range(256)) * 4096, "work/b": b""})
    console.page.goto(f"{site.link}#usage/")
    expect(console.row("work")).to_contain_text("1.0 MiB")
    console.follow("work")
    console.click("Set quota")
    console.submit("Save", {"Size": "much"})
    expect(console.dialog).to_contain_text("is not a size")
    console.submit("Save", {"Size": "1.5M"})
    expect(console.card("Quotas")).to_contain_text("1.0 MiB of 1.5 MiB")

    console.follow("Browse")
    local = write_tree(site.directory / "local", {"large": b"x" * 2_000_000})
    console.upload("Upload files", local / "large")
    expect(console.notices.get_by_role("alert")).to_contain_text("quota")


def test_history_is_not_offered_if_disabled(site: Site, console: Console) -> None:
    site.start_with({"file": b""}, "--no-history")
    console.page.goto(site.link)
    console.click("Delete file")
    expect(console.dialog).to_contain_text("cannot be undone")
    expect(console.page.get_by_text("Snapshots")).to_have_count(0)


def test_trash_buttons_act_on_their_own_row(site: Site, console: Console) -> None:
    site.start()
    for data in [b"1", b"22", b"333"]:
        site.write("report", data)
        site.request("DELETE", "files/report")
    console.page.goto(site.link)
    console.follow("Trash")
    console.click("Delete permanently", console.row("/report").nth(1))
    console.submit("Delete permanently")
    expect(console.row("/report")).to_have_count(2)
    console.click("Restore", console.row("/report").last)
    console.submit("Restore")
    console.expect_text("Restored “/report”")
    assert site.read("report") == b"1"
