"""Signing in, members, and what a user who is not an administrator sees."""

import shlex

from playwright.sync_api import expect

from console import Console
from servers import Site


def sign_in(console: Console, token: str) -> None:
    console.page.get_by_label("Token or console link").fill(token)
    console.click("Sign in")


def test_members_view_explains_disabled_authentication(site: Site, console: Console) -> None:
    site.start()
    console.page.goto(f"{site.url}#members")
    console.expect_text("dfs-server secure")


def test_machine_is_invited_and_revoked(site: Site, console: Console) -> None:
    site.start(secured=True)
    console.page.goto(f"{site.url}#members")
    sign_in(console, "wrong")
    expect(console.page.get_by_role("alert")).to_be_visible()
    sign_in(console, site.token)

    console.click("Invite a machine")
    console.submit("Invite", {"Name": "laptop"})
    site.run(*shlex.split(console.dialog.locator("pre").inner_text()))
    console.submit("Done")
    console.page.reload()
    expect(console.row("laptop")).to_contain_text("machine")
    console.click("Revoke", console.row("laptop"))
    console.submit("Revoke")
    expect(console.row("laptop")).to_have_count(0)
    assert "laptop" not in [member["name"] for member in site.json("auth/members")]

    console.click("Sign out")
    console.expect_text("Sign in to dfs")


def test_user_sees_only_files_until_revoked(site: Site, console: Console) -> None:
    site.start_with({"shared/visible": b"", "hidden": b""}, secured=True)
    console.page.goto(f"{site.url}?token={site.token}")
    console.follow("Members")
    console.click("Create console link")
    console.submit("Create", {"Name": "guest", "User": "daemon", "Directory": "/shared"})
    console.page.goto(console.dialog.locator("pre").inner_text())
    console.expect_text("Acting as daemon")
    assert "token" not in console.page.url

    console.page.goto(f"{site.url}#server")
    console.expect_names("visible")
    expect(console.page.get_by_role("navigation", name="Sections")).to_have_count(0)
    console.click("Delete visible")
    console.submit("Delete")
    expect(console.dialog.get_by_role("alert")).to_contain_text("Cannot delete “visible”")

    site.request("DELETE", "auth/members/guest")
    console.page.goto(f"{site.url}#trash/")
    console.expect_text("Your session has ended")


def test_refused_link_is_explained(site: Site, console: Console) -> None:
    site.start(secured=True)
    link = f"{site.url}?token={site.new_token('guest', '--as=daemon')}"
    site.request("DELETE", "auth/members/guest")
    console.page.goto(link)
    expect(console.page.get_by_role("alert")).to_contain_text("was revoked")
    assert console.page.url == site.url

    sign_in(console, site.token)
    console.expect_text("Acting as root")
    console.page.goto(link)
    expect(console.notices).to_contain_text("Cannot sign in with this link")
    console.expect_text("Acting as root")


def test_read_only_user_is_offered_no_changes(site: Site, console: Console) -> None:
    site.start_with({"file": b""}, secured=True)
    console.page.goto(f"{site.url}?token={site.new_token('--as=daemon', '--read-only')}")
    console.select("file")
    console.expect_text("1 item selected")
    for label in ["Upload", "Rename", "Delete"]:
        expect(console.page.locator("button", has_text=label)).to_have_count(0)
