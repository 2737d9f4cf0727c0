"""The code blocks of a manual page, and the record of which of them a test has used."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INSTALL = "docs/guide/install.md"

# Excuses the block that follows it. It must give a reason.
MARKER = re.compile(r"<!-- not run: \S.* -->")
FENCE = re.compile(r" *(```+|~~~+)(.*)")
PROMPT = "$ "


@dataclass
class Block:
    """A fenced code block."""

    page: "Page"
    line: int
    heading: str
    language: str
    text: str = ""

    def __str__(self) -> str:
        """Return the file and line of the opening fence."""
        return f"{self.page.name}:{self.line}"

    def commands(self) -> list[str]:
        """Return the commands of a shell block, with continuation lines joined.

        In a `console` block, a command follows a prompt, and the other lines are its output.
        """
        assert self.language in ("", "sh", "console"), f"{self} is not a shell block"
        lines = [line for line in self.text.replace("\\\n", "").splitlines() if line.strip()]
        if self.language == "console":
            lines = [line.removeprefix(PROMPT) for line in lines if line.startswith(PROMPT)]
        assert lines, f"{self} has no command"
        return lines

    def passed(self) -> None:
        """Record that the whole block has run."""
        if self.line not in self.page.passed:
            self.page.passed.append(self.line)


class Page:
    """A Markdown page. `blocks` omits those with a marker."""

    def __init__(self, name: str, text: str | None = None) -> None:
        self.name = name
        self.blocks: list[Block] = []
        self.passed: list[int] = []
        self._parse((ROOT / name).read_text() if text is None else text)

    def _parse(self, text: str) -> None:
        heading, previous = "", ""
        lines = enumerate(text.splitlines(), 1)
        for number, line in lines:
            if fence := FENCE.fullmatch(line):
                block = Block(self, number, heading, fence[2].strip())
                for _, inner in lines:
                    if inner.strip() == fence[1]:
                        break
                    block.text += inner + "\n"
                if not MARKER.fullmatch(previous):
                    self.blocks.append(block)
            elif line.startswith("#"):
                heading = line.lstrip("# ")
            elif line.startswith(("    ", "\t")) and not previous:
                raise ValueError(f"{self.name}:{number}: an indented code block needs fences")
            previous = line.strip()

    def section(self, heading: str) -> list[Block]:
        """Return the blocks between this heading and the next one."""
        return [block for block in self.blocks if block.heading == heading]

    def assert_complete(self) -> None:
        """Fail unless every block has run, in the order of the page."""
        missed = [str(block) for block in self.blocks if block.line not in self.passed]
        assert not missed, f"not run, and not marked with <!-- not run: REASON -->: {missed}"
        assert self.passed == sorted(self.passed), f"{self.name}: ran in the order {self.passed}"
