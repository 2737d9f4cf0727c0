"""A block cannot escape the tests unnoticed."""

import pytest

from pages import Page

TEXT = """# One
```
a \\
  b
# not a heading
```
## Two
<!-- not run: needs systemd -->
```
c
```
<!-- not run: -->
  ~~~python
  d
  ~~~
"""


def test_only_a_marker_with_a_reason_excuses_a_block() -> None:
    page = Page("page", TEXT)
    [first], [second] = page.section("One"), page.section("Two")
    assert first.commands() == ["a   b", "# not a heading"]
    first.passed()
    with pytest.raises(AssertionError, match=r"not run.*page:13"):
        page.assert_complete()
    second.passed()
    page.assert_complete()


def test_blocks_must_run_in_order() -> None:
    page = Page("page", TEXT)
    for block in reversed(page.blocks):
        block.passed()
    with pytest.raises(AssertionError, match="order"):
        page.assert_complete()


def test_console_block_runs_only_lines_with_a_prompt() -> None:
    [block] = Page("page", "```console\n$ a \\\n  b\noutput\n$ c\n```\n").blocks
    assert block.commands() == ["a   b", "c"]


def test_indented_block_is_refused() -> None:
    with pytest.raises(ValueError, match="page:3"):
        Page("page", "text\n\n    command\n")
