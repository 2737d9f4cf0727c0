"""Members who share a project directory. They are system users that every Debian host has."""

import os
import shutil
import struct

import pytest
from playwright.sync_api import expect

from console import Console
from servers import Site, write_tree

UIDS = {"daemon": 1, "bin": 2}


def acl(users: list[int]) -> bytes:
    """Encode an ACL that gives everything to the owner, the group and these users."""
    owner, user, group, mask, other, nobody = 1, 2, 4, 0x10, 0x20, 0xFFFFFFFF
    entries = [(owner, 7, nobody), *((user, 7, uid) for uid in users)]
    entries += [(group, 7, nobody), (mask, 7, nobody), (other, 0, nobody)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)


@pytest.fixture
def links(site: Site) -> dict[str, str]:
    """Start a server with `/project`, which is set-group-ID and has a default ACL."""
    project = site.directory / "import/project"
    project.mkdir(parents=True)
    shutil.chown(project, group="users")
    project.chmod(0o2770)
    for kind in ["access", "default"]:
        os.setxattr(project, f"system.posix_acl_{kind}", acl(list(UIDS.values())))
    site.start_with({})
    return {user: site.new_link(f"--as={user}") for user in UIDS}


def test_new_files_stay_shared(site: Site, links: dict[str, str], console: Console) -> None:
    local = write_tree(site.directory / "local", {"tree/file": b"first", "file": b"second"})
    console.page.goto(f"{links['daemon']}#/project")
    console.click("New directory")
    console.submit("Create", {"Name": "new"})
    console.upload("Upload directory", local / "tree")
    console.expect_text("Uploaded 1 file")
    for name in ["new", "tree"]:
        expect(console.row(name)).to_contain_text("daemon:users")

    colleague = console.new_window(f"{links['bin']}#/project/tree")
    colleague.upload("Upload files", local / "file")
    expect(colleague.dialog).to_contain_text("Existing file of daemon")
    colleague.submit("Replace")
    colleague.expect_text("Uploaded 1 file")
    assert site.read("project/tree/file") == b"second"
    for path, mode in {"new": "2770", "tree": "2770", "tree/file": "0660"}.items():
        node = site.json(f"stat/project/{path}")
        assert (node["user"], node["group"], node["mode"]) == ("daemon", "users", mode), path


def test_deletion_and_partial_restore_are_explained(
    site: Site, links: dict[str, str], console: Console
) -> None:
    site.request("POST", "directories/project/run", link=links["daemon"])
    for user, link in links.items():
        site.request("PUT", f"files/project/run/{user}", b"data", link)
    console.page.goto(f"{links['bin']}#/project")
    console.click("Delete run")
    expect(console.dialog).to_contain_text("“/project/run” of daemon: a directory with 2 files")
    console.submit("Delete")
    console.expect_text("This directory is empty")

    owner = console.new_window(f"{links['daemon']}#trash/project")
    cells = owner.row("/project/run").get_by_role("cell")
    expect(cells.nth(2)).to_have_text("daemon")
    expect(cells.nth(4)).to_have_text("bin")
    owner.click("Restore")
    owner.submit("Restore")
    expect(owner.notices).to_contain_text("Restored “/project/run” without 1 item")
    expect(owner.notices).to_contain_text("Still in the trash: 1 item of other users")


def test_empty_trash_states_whose_files_it_deletes(
    site: Site, links: dict[str, str], console: Console
) -> None:
    def discard(path: str, link: str) -> None:
        site.request("PUT", f"files/{path}", b"data", link)
        site.request("DELETE", f"files/{path}", link=link)

    discard("outside", site.link)
    for user, link in links.items():
        discard(f"project/{user}", link)
    console.page.goto(f"{links['bin']}#trash/project")
    console.click("Empty trash")
    expect(console.dialog).to_contain_text("only files that you own")
    expect(console.dialog.get_by_role("listitem")).to_contain_text(["bin: 1 item"])
    console.submit("Delete permanently")
    console.expect_text("Permanently deleted 1 item")

    admin = console.new_window(f"{site.link}#trash/project")
    admin.click("Empty trash")
    expect(admin.dialog).to_contain_text("at or below “/project”")
    expect(admin.dialog).to_contain_text("the deleted files of all users")
    owners = admin.dialog.get_by_role("listitem")
    expect(owners).to_contain_text(["daemon: 1 item"])
    discard("project/late", links["bin"])
    admin.submit("Delete permanently")
    expect(admin.dialog).to_contain_text("The trash has changed")
    expect(owners).to_contain_text(["daemon: 1 item", "bin: 1 item"])
    admin.submit("Delete permanently")
    admin.expect_text("Permanently deleted 2 items")
    assert [entry["path"] for entry in site.json("trash/")["entries"]] == ["/outside"]


def test_quotas_name_users_and_groups(site: Site, console: Console) -> None:
    site.start()
    invitation = site.run("dfs-server", "invite", "host", "--admin", "--root", "--data", site.data)
    site.run("dfs", "login", invitation.strip())
    for subject in ["--user=1", "--group=2"]:
        site.dfs("quota", "set", subject, "--size=1G")
    console.page.goto(f"{site.link}#usage/")
    for name in ["User daemon", "Group bin"]:
        expect(console.card("Quotas")).to_contain_text(name)
