"""Signing in and out, with several links in one browser."""

import zipfile

from playwright.sync_api import expect

from console import Console
from servers import Site, write_tree
from test_browsing import PIXEL


def sign_in(console: Console, token: str) -> None:
    console.page.get_by_label("Token or console link").fill(token)
    console.click("Sign in")


def test_each_window_acts_with_its_own_link(site: Site, console: Console) -> None:
    site.start_with({"out/paper": b"", "text": b"private", "pixel.gif": PIXEL})
    console.page.goto(site.link)
    console.expect_user("root")
    guest = console.new_window(site.new_link("--as=daemon", "--path=/out", "--read-only"))
    guest.expect_names("paper")

    console.page.reload()
    console.upload("Upload files", write_tree(site.directory / "local", {"up": b""}) / "up")
    site.write("watched")
    console.expect_names("out", "pixel.gif", "text", "up", "watched")
    assert console.download("Download text")[1].read_bytes() == b"private"
    with zipfile.ZipFile(console.download("Download out")[1]) as archive:
        assert archive.namelist() == ["paper"]
    console.follow("pixel.gif")
    expect(console.dialog.locator("img")).to_have_js_property("naturalWidth", 1)
    console.press("Escape")
    with console.page.context.expect_page() as opened:
        console.names.first.click(modifiers=["Control"])
    Console(opened.value).expect_user("root")
    console.page.goto(site.url)
    console.expect_user("root")

    # The address without a link takes the latest one, and then keeps it.
    latest = console.new_window(site.url)
    latest.expect_user("daemon")
    console.new_window(site.link).expect_user("root")
    for window in [latest, guest]:
        window.page.reload()
        window.expect_user("daemon")
    readable = "location.href + document.cookie + JSON.stringify([sessionStorage, localStorage])"
    assert site.token not in console.page.evaluate(readable)


def test_signing_out_ends_only_the_link_of_the_window(site: Site, console: Console) -> None:
    site.start()
    console.page.goto(f"{site.url}#members")
    sign_in(console, "wrong")
    expect(console.page.get_by_role("alert")).to_be_visible()
    sign_in(console, site.link)
    console.expect_text("Machines and users")
    member = console.new_window(site.new_link("--as=daemon"))
    member.expect_user("daemon")

    console.click("Sign out")
    console.expect_text("Sign in to dfs")
    assert site.token not in [cookie["value"] for cookie in console.page.context.cookies()]
    member.page.reload()
    member.expect_user("daemon")
    console.click("Continue as daemon")
    console.click("Sign out")
    console.expect_text("Sign in to dfs")
    assert console.page.context.cookies() == []


def test_refused_link_never_acts_as_another_window(site: Site, console: Console) -> None:
    site.start()
    link = site.new_link("guest", "--as=daemon")
    guest = console.new_window(link)
    guest.expect_user("daemon")
    console.page.goto(site.link)
    console.expect_user("root")
    site.request("DELETE", "auth/members/guest")
    guest.expect_text("Your session has ended")

    guest = console.new_window(link)
    expect(guest.page.get_by_role("alert")).to_contain_text("was revoked")
    assert "token" not in guest.page.url
    guest.page.reload()
    guest.expect_text("Sign in to dfs")

    console.page.goto(link)
    expect(console.notices).to_contain_text("Cannot sign in with this link")
    console.expect_user("root")
