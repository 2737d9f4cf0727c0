"""Listing, sorting, searching and previewing, with ordinary and hostile files."""

import base64

from playwright.sync_api import Route, expect

from console import Console
from servers import Site

PIXEL = base64.b64decode("R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7")


def test_listing_follows_other_clients(site: Site, console: Console) -> None:
    site.start_with({"old": b"1"})
    console.page.goto(site.link)
    console.expect_names("old")
    site.write("new")
    console.expect_names("new", "old")
    site.request("DELETE", "files/old")
    console.expect_names("new")


def test_sorting_and_search_cover_all_pages(site: Site, console: Console) -> None:
    files = {f"file{number}": b"" for number in range(1, 2501)}
    site.start_with({**files, "file1777": b"largest", "zone/deep/File2499.txt": b""})
    console.page.goto(site.link)
    console.expect_names("zone", *(f"file{number}" for number in range(1, 100)))
    console.click("Next page")
    console.expect_text("101\N{EN DASH}200 of 2,501")
    console.click("Name")
    console.expect_names("zone", *(f"file{number}" for number in range(2500, 2401, -1)))
    console.click("Size")
    expect(console.names.nth(1)).to_have_text("file1777")
    site.write("file42")
    console.click("Modified")
    expect(console.names.nth(1)).to_have_text("file42")

    console.search.fill("E2499")
    console.expect_names("file2499")
    console.click("Name")
    console.page.get_by_label("In subdirectories").check()
    console.expect_names("file2499", "zone/deep/File2499.txt")
    console.search.fill("absent")
    console.expect_text("No name contains “absent”")


def test_change_during_a_load_is_not_lost(site: Site, console: Console) -> None:
    site.start_with({"removed": b"", "unchanged": b""})

    def change_before_the_reply(route: Route) -> None:
        outdated = route.fetch()
        site.request("DELETE", "files/removed")
        site.write("added")
        route.fulfill(response=outdated)

    console.page.route("**/v1/list/**", change_before_the_reply, times=1)
    console.page.goto(site.link)
    console.expect_names("added", "unchanged")


def test_listing_works_without_the_change_stream(site: Site, console: Console) -> None:
    site.start_with({"file": b""})
    console.page.route("**/v1/changes/**", lambda route: route.abort())
    console.page.goto(site.link)
    console.click("New directory")
    console.submit("Create", {"Name": "new"})
    console.expect_names("new", "file")


def test_refused_or_missing_directory_shows_only_its_error(site: Site, console: Console) -> None:
    (site.directory / "import/private").mkdir(parents=True, mode=0o700)
    site.start_with({"public": b""}, secured=False)
    console.page.goto(site.link)
    console.follow("private")
    expect(console.page.get_by_role("alert")).to_contain_text("acted as the user nobody")
    console.expect_names()
    console.page.goto(f"{site.link}#/missing")
    expect(console.page.get_by_role("alert")).to_contain_text("missing")
    console.expect_names()


def test_removal_of_the_open_directory_is_shown(site: Site, console: Console) -> None:
    site.start_with({"directory/file": b""})
    console.page.goto(f"{site.link}#/directory")
    console.expect_names("file")
    site.request("DELETE", "files/directory?recursive=true")
    console.expect_text("Cannot list this directory")


def test_hostile_names_are_text(site: Site, console: Console) -> None:
    markup, directory = "<img src=x onerror=alert(1)>", "a #?%2e&'(ü)"
    site.start_with({f"{directory}/{markup}": b"", f"{directory}/line\nbreak": b""})
    site.write(f"{directory}/x\N{RIGHT-TO-LEFT OVERRIDE}gpj.exe")
    site.write(directory.encode() + b"/z\xff", b"not UTF-8")
    console.page.goto(site.link)
    console.follow(directory)
    console.expect_names(markup, r"line\u000abreak", r"x\u202egpj.exe", "z\ufffd")
    console.follow("z\ufffd")
    console.expect_text("not UTF-8")
    console.submit("Close")
    console.page.get_by_label("Select all").check()
    console.click("Delete")
    console.submit("Delete")
    console.expect_text("This directory is empty")
    console.follow("Trash")
    console.expect_text(markup)
    expect(console.page.locator("main img")).to_have_count(0)

    console.page.goto(f"{site.link}#/%2e%2e/..")
    console.expect_names(directory)


def test_previews_never_run_contents(site: Site, console: Console) -> None:
    script = "<svg xmlns='http://www.w3.org/2000/svg' onload='alert(1)'><script>alert(2)</script>"
    previews = {
        "page.html": (script.encode(), script),
        "image.svg": (script.encode(), script),
        "false.png": (script.encode(), "cannot be displayed"),
        "binary": (b"\0\1", "not text"),
        "empty": (b"", "is empty"),
        "long.log": (b"line\n" * 60_000, "the first 256.0 KiB"),
    }
    site.start_with({"pixel.gif": PIXEL} | {name: data for name, (data, _) in previews.items()})
    console.page.goto(site.link)
    for name, (_, text) in previews.items():
        console.follow(name)
        expect(console.dialog).to_contain_text(text)
        console.press("Escape")
    console.follow("pixel.gif")
    expect(console.dialog.locator("img")).to_have_js_property("naturalWidth", 1)


def test_preview_of_a_symbolic_link_names_its_target(site: Site, console: Console) -> None:
    site.start()
    link = b'{"changes": [{"do": "symlink", "path": "link", "target": "elsewhere"}]}'
    site.request("POST", "transactions", link)
    console.page.goto(site.link)
    console.follow("link")
    expect(console.dialog).to_contain_text("A symbolic link to “elsewhere”")
