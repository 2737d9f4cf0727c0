"""Inviting and revoking, and what a guest sees."""

import shlex

from playwright.sync_api import expect

from console import Console
from servers import Site


def members(site: Site) -> dict[str, str]:
    return {member["name"]: member["user"] for member in site.json("auth/members")}


def test_members_view_explains_disabled_authentication(site: Site, console: Console) -> None:
    site.start_open()
    console.page.goto(f"{site.url}#members")
    console.expect_text("dfs-server secure")


def test_invitation_needs_a_choice_of_trust(site: Site, console: Console) -> None:
    site.start()
    console.page.goto(f"{site.link}#members")
    console.click("Invite a machine")
    console.submit("Invite", {"Name": "laptop"})
    expect(console.dialog.locator("input[type=radio]:invalid")).to_have_count(2)
    console.dialog.get_by_label("One person's machine").check()
    console.submit("Invite")
    expect(console.dialog.get_by_label("User", exact=True)).to_be_focused()
    console.submit("Invite", {"User": "daemon"})
    site.run(*shlex.split(console.dialog.locator("pre").inner_text()))
    console.submit("Done")

    console.click("Invite a machine")
    console.dialog.get_by_label("User", exact=True).fill("daemon")
    console.dialog.get_by_label("Trusted machine").check()
    console.submit("Invite", {"Name": "host"})
    expect(console.dialog).to_contain_text("acts as any user")
    console.submit("Done")
    expect(console.row("laptop")).to_contain_text("machineas daemon")
    assert members(site) == {"console": "root", "laptop": "daemon", "host": ""}


def test_person_leaves_in_one_step(site: Site, console: Console) -> None:
    site.start()
    for arguments in [("laptop", "--as=daemon"), ("host", "--host")]:
        site.run("dfs-server", "invite", *arguments, "--data", site.data)
    site.new_link("phone", "--as=daemon")
    site.new_link("colleague", "--as=bin")
    # By number, this is the same user.
    tablet = console.new_window(site.new_link("tablet", "--as=1"))
    tablet.expect_user("daemon")
    console.page.goto(f"{site.link}#members")

    remaining = "daemon still has access through “laptop” and “tablet”"
    console.click("Revoke", console.row("phone"))
    expect(console.dialog).to_contain_text(remaining)
    console.submit("Revoke")
    expect(console.notices).to_contain_text(remaining)

    console.click("Revoke all access", console.row("1 invitation, 1 link"))
    affected = ["The invitation “laptop”: as daemon", "The link “tablet”: as daemon"]
    expect(console.dialog.get_by_role("listitem")).to_have_text(affected)
    console.submit("Revoke all")
    expect(console.notices).to_contain_text("can still act as this user: “host”")
    assert members(site).keys() == {"console", "colleague", "host"}
    tablet.page.reload()
    tablet.expect_text("Sign in to dfs")

    console.click("Revoke", console.row("administrator"))
    expect(console.dialog).to_contain_text("This window acts as “console”, so it loses access")


def test_guest_sees_history_only_if_allowed(site: Site, console: Console) -> None:
    site.start_with({"shared/file": b"", "hidden": b""})
    console.page.goto(f"{site.link}#members")
    for name, has_history in [("guest", False), ("auditor", True)]:
        console.click("Create console link")
        history = console.dialog.get_by_label("Allow history")
        console.dialog.get_by_label("Read-only").check()
        expect(history).to_be_hidden()
        console.dialog.get_by_label("Directory").fill("/shared")
        history.set_checked(has_history)
        console.submit("Create", {"Name": name, "User": "daemon"})
        guest = console.new_window(console.dialog.locator("pre").inner_text() + "#server")
        console.submit("Done")

        guest.expect_names("file")
        guest.select("file")
        guest.expect_text("1 item selected")
        for label in ["Upload", "Rename", "Delete", "Members"]:
            expect(guest.page.get_by_text(label)).to_have_count(0)
        for label in ["Trash", "Snapshots", "Versions"]:
            expect(guest.page.get_by_text(label, exact=True)).to_have_count(int(has_history))
        guest.page.goto(f"{site.url}#trash/")
        guest.expect_text("Deleted files" if has_history else "In subdirectories")
    expect(console.row("guest")).to_contain_text("only /shared, read-only, no history")
