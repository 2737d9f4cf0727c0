"""The console as a user sees it: by roles and labels."""

from pathlib import Path

from playwright.sync_api import Locator, Page, expect


class Console:
    """One browser tab."""

    def __init__(self, page: Page) -> None:
        self.page = page
        self.dialog = page.locator("dialog[open]").last
        self.notices = page.get_by_label("Notifications")
        self.names = page.get_by_role("grid").locator("tbody a")
        self.search = page.get_by_role("searchbox")

    def new_window(self, link: str) -> "Console":
        """Open a link in another window of the same browser."""
        other = Console(self.page.context.new_page())
        other.page.goto(link)
        return other

    def expect_user(self, name: str) -> None:
        """Wait until the window acts as a user."""
        expect(self.page.get_by_role("banner")).to_contain_text(f"Acting as {name}")

    def expect_names(self, *names: str) -> None:
        """Wait until the file table shows exactly these names."""
        expect(self.names).to_have_text(list(names))

    def expect_text(self, text: str) -> None:
        """Wait until a text is visible."""
        expect(self.page.get_by_text(text).first).to_be_visible()

    def click(self, label: str, within: Locator | None = None) -> None:
        """Press a button."""
        (within or self.page).get_by_role("button", name=label, exact=True).click()

    def follow(self, label: str) -> None:
        """Follow a link."""
        self.page.get_by_role("link", name=label, exact=True).click()

    def select(self, *names: str) -> None:
        """Add entries to the selection."""
        for name in names:
            self.page.get_by_label(f"Select {name}", exact=True).check()

    def row(self, text: str) -> Locator:
        """Return the table row that contains a text."""
        return self.page.get_by_role("row").filter(has_text=text)

    def card(self, title: str) -> Locator:
        """Return a titled region."""
        return self.page.get_by_role("region", name=title, exact=True)

    def submit(self, label: str, fields: dict[str, str] | None = None) -> None:
        """Fill in the topmost dialog and press one of its buttons."""
        for name, value in (fields or {}).items():
            self.dialog.get_by_label(name, exact=True).fill(value)
        self.click(label, self.dialog)

    def upload(self, label: str, *paths: Path) -> None:
        """Choose local files after pressing an upload button."""
        with self.page.expect_file_chooser() as chooser:
            self.click(label)
        chooser.value.set_files(paths)

    def drop(self, *paths: Path) -> None:
        """Drop local files into the window."""
        session = self.page.context.new_cdp_session(self.page)
        data = {"items": [], "files": [str(path) for path in paths], "dragOperationsMask": 1}
        for step in ["dragEnter", "dragOver", "drop"]:
            session.send(
                "Input.dispatchDragEvent", {"type": step, "x": 300, "y": 300, "data": data}
            )

    def download(self, label: str) -> tuple[str, Path]:
        """Press a button, and return the name and the location of the download."""
        with self.page.expect_download() as download:
            self.click(label)
        return download.value.suggested_filename, download.value.path()

    def press(self, *keys: str) -> None:
        """Press keys, one after the other."""
        for key in keys:
            self.page.keyboard.press(key)
