"""Creating, renaming, moving, deleting, uploading and downloading."""

import random
import zipfile
from pathlib import Path

from playwright.sync_api import expect

from console import Console
from servers import Site, write_tree


def unzip(path: Path) -> dict[str, bytes]:
    with zipfile.ZipFile(path) as archive:
        return {name: archive.read(name) for name in archive.namelist() if not name.endswith("/")}


def test_create_rename_move_and_delete(site: Site, console: Console) -> None:
    site.start_with({name: name.encode() for name in "bcde"})
    console.page.goto(site.link)
    console.click("New directory")
    console.submit("Create", {"Name": "a/b"})
    expect(console.dialog).to_contain_text("cannot contain a slash")
    console.submit("Create", {"Name": "a b"})

    console.click("Rename e")
    console.submit("Rename", {"New name": "b"})
    expect(console.dialog.get_by_role("alert")).to_contain_text("exists")
    console.submit("Rename", {"New name": "f"})
    console.expect_names("a b", "b", "c", "d", "f")

    console.select("b")
    console.page.get_by_label("Select d").click(modifiers=["Shift"])
    console.click("Move")
    console.submit("Move", {"Destination directory": "a b"})
    console.expect_names("a b", "f")
    assert (site.read("a b/c"), site.read("f")) == (b"c", b"e")

    console.click("Delete a b")
    console.submit("Delete")
    console.expect_names("f")
    expect(console.notices).to_be_empty()


def test_search_deselects_what_it_hides(site: Site, console: Console) -> None:
    site.start_with({"keep": b"", "remove": b""})
    console.page.goto(site.link)
    console.select("keep", "remove")
    console.search.fill("remove")
    console.click("Delete")
    console.submit("Delete")
    console.expect_names()
    console.search.clear()
    console.expect_names("keep")


def test_upload_asks_before_replacing(site: Site, console: Console, tmp_path: Path) -> None:
    data = random.randbytes(300_000)
    local = write_tree(tmp_path / "local", {"a.bin": data, "b": b"new", "c": b"new"})
    site.start_with({"b": b"old", "c": b"old"})
    console.page.goto(site.link)
    console.upload("Upload files", local / "a.bin", local / "b")
    console.submit("Skip")
    console.expect_text("Skipped 1 existing file")
    assert site.read("b") == b"old"

    console.upload("Upload files", local / "b", local / "c")
    console.dialog.get_by_label("Do the same").check()
    console.submit("Replace")
    console.expect_text("Uploaded 2 files")
    assert site.read("b") == site.read("c") == b"new"
    name, saved = console.download("Download a.bin")
    assert (name, saved.read_bytes()) == ("a.bin", data)


def test_upload_with_default_settings_explains_the_remedy(site: Site, console: Console) -> None:
    local = write_tree(site.directory / "local", {"photo.jpg": bytes(5_000_000)})
    site.start(secured=False)
    console.page.goto(site.link)
    console.expect_text("Acting as nobody")
    console.upload("Upload files", local / "photo.jpg")
    expect(console.notices.get_by_role("alert")).to_contain_text("photo.jpg")
    expect(console.notices.get_by_role("alert")).to_contain_text("--http-user USER")


def test_upload_can_be_cancelled(site: Site, console: Console, tmp_path: Path) -> None:
    local = write_tree(tmp_path / "local", {"slow": bytes(20_000_000)})
    site.start()
    console.page.goto(site.link)
    console.expect_text("This directory is empty")
    session = console.page.context.new_cdp_session(console.page)
    link = {"offline": False, "latency": 0, "downloadThroughput": -1, "uploadThroughput": 100_000}
    session.send("Network.enable")
    session.send("Network.emulateNetworkConditions", link)
    console.upload("Upload files", local / "slow")
    console.expect_text("KiB of 19.1 MiB")
    console.click("Cancel")
    console.expect_text("Upload cancelled: stored 0 of 1 file")
    assert site.json("list/")["entries"] == []


def test_directory_round_trip(site: Site, console: Console, tmp_path: Path) -> None:
    files = {"a": b"1", "b&c": b"2", "sub dir/deep/ü": b"3"}
    site.start()
    console.page.goto(site.link)
    console.upload("Upload directory", write_tree(tmp_path / "tree", files))
    console.expect_text("Uploaded 3 files")
    name, archive = console.download("Download tree")
    assert (name, unzip(archive)) == ("tree.zip", files)

    console.follow("tree")
    console.select("b&c", "sub dir")
    _, archive = console.download("Download")
    assert unzip(archive).keys() == files.keys() - {"a"}


def test_hundreds_of_selected_files_are_one_archive(site: Site, console: Console) -> None:
    files = {f"holiday photo number {n:03}.jpg": b"%d" % n for n in range(400)}
    site.start_with(files)
    console.page.goto(site.link)
    first = next(iter(files))
    console.select(first)
    console.press("Control+a")
    console.page.get_by_label(f"Select {first}", exact=True).uncheck()
    del files[first]
    assert unzip(console.download("Download")[1]) == files


def test_drop_includes_empty_directories(site: Site, console: Console, tmp_path: Path) -> None:
    local = write_tree(tmp_path / "local", {"tree/file": b"1", "single": b"2"})
    (local / "tree/empty").mkdir()
    site.start()
    console.page.goto(site.link)
    console.expect_text("This directory is empty")
    console.drop(local / "tree", local / "single")
    console.expect_text("Uploaded 2 files")
    console.follow("tree")
    console.expect_names("empty", "file")
