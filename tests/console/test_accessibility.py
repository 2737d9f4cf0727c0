"""Keyboard use, phone width and dark mode."""

from playwright.sync_api import expect

from console import Console
from servers import Site


def test_files_are_managed_with_the_keyboard(site: Site, console: Console) -> None:
    site.start_with({"work/b.txt": b"contents", "work/c": b"", "work/d": b""})
    focused = console.page.locator("tr:focus a")
    console.page.goto(site.link)
    console.expect_names("work")
    console.press("ArrowDown", "Enter")
    console.expect_names("b.txt", "c", "d")
    console.press("ArrowDown", "Enter")
    expect(console.dialog).to_contain_text("contents")
    console.press("Escape")

    site.write("work/a")
    site.write("work/b.txt", b"replaced")
    console.expect_names("a", "b.txt", "c", "d")
    expect(focused).to_have_text("b.txt")
    console.press("F2", "e", "Enter")
    console.expect_names("a", "c", "d", "e.txt")
    expect(focused).to_have_count(1)

    console.press("Home", "Space", "ArrowDown", "Shift+ArrowDown")
    console.expect_text("3 items selected")
    console.press("Delete", "Enter")
    console.expect_names("e.txt")
    expect(focused).to_have_text("e.txt")

    console.press("/", "x", "y")
    console.expect_text("No name contains “xy”")
    console.press("Tab", "Backspace")
    console.expect_names("work")


def test_keys_act_on_the_row_that_was_clicked(site: Site, console: Console) -> None:
    site.start_with({"first": b"", "second": b""})
    console.page.goto(site.link)
    console.follow("second")
    console.press("Escape", "Delete")
    expect(console.dialog).to_contain_text("Delete “second”")


def test_selecting_does_not_move_the_rows(site: Site, console: Console) -> None:
    site.start_with({"file": b""})
    console.page.goto(site.link)
    console.expect_names("file")
    for width in [800, 1000, 1130]:
        console.page.set_viewport_size({"width": width, "height": 700})
        position = console.names.bounding_box()
        console.select("file")
        assert console.names.bounding_box() == position, width
        console.click("Clear selection")


def test_no_view_scrolls_sideways_on_a_phone(site: Site, console: Console) -> None:
    name = "long" * 40
    site.start_with({f"{name}/{name}": b"x" * 500, f"{name}/{name}2": b""})
    site.request("POST", f"snapshots/{name}?name={name[:60]}")
    site.request("DELETE", f"files/{name}/{name}2")
    site.new_link(name[:60], "--as=daemon", f"--path=/{name}")
    console.page.set_viewport_size({"width": 360, "height": 700})
    # Cards clip their contents, so the width of the page alone would miss an overflow.
    overflowing = """[...document.querySelectorAll("body *")]
        .filter((element) => element.getBoundingClientRect().right > innerWidth)
        .map((element) => element.outerHTML.slice(0, 80))"""
    for view, text in [
        (f"/{name}", "500 B"),
        (f"trash/{name}", "Restore"),
        (f"snapshots/{name}", "Taken"),
        (f"usage/{name}", "without history"),
        ("members", "Revoke"),
        ("server", "All checks pass"),
    ]:
        console.page.goto(f"{site.link}#{view}")
        expect(console.page.get_by_role("main")).to_contain_text(text)
        assert console.page.evaluate(overflowing) == [], view
    console.page.goto(f"{site.link}#/{name}")
    console.select(name)
    assert console.page.evaluate(overflowing) == []
    console.click("Rename")
    assert console.page.evaluate(overflowing) == []


def test_colours_follow_the_system(site: Site, console: Console) -> None:
    site.start()
    console.page.goto(site.link)
    header = console.page.get_by_role("banner")
    expect(header).to_have_css("background-color", "rgb(255, 255, 255)")
    console.page.emulate_media(color_scheme="dark")
    expect(header).to_have_css("background-color", "rgb(23, 30, 41)")
