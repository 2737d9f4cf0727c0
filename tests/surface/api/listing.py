"""The text form of an API, and the comparison of two APIs."""

import re

Line = tuple[str, str]
"""A public path and one fact about it."""

UNNAMED = "_::"
"""Stands for the module of a type that has no public path."""
REQUIRES = "an impl requires:"
"""Starts the list of a trait's members without a default."""


def to_text(lines: set[Line]) -> str:
    """Format lines in sorted order, with a tab after the path."""
    return "".join(f"{subject}\t{fact}\n" for subject, fact in sorted(lines))


def from_text(text: str) -> set[Line]:
    """Parse the result of `to_text`."""
    parts = (line.partition("\t") for line in text.splitlines())
    return {(subject, fact) for subject, _, fact in parts}


def satisfies(now: str, was: str) -> bool:
    """Whether a changed fact still allows everything that the old one did."""
    if now.startswith(REQUIRES) and was.startswith(REQUIRES):
        return set(now.split()) <= set(was.split())
    # A type can gain a public path.
    pattern = r"[\w:]+::".join(map(re.escape, re.split(rf"\b{UNNAMED}", was)))
    return re.fullmatch(pattern, now) is not None


def compare(release: set[Line], current: set[Line]) -> tuple[set[Line], set[Line]]:
    """Return the lines of the release that no longer hold, and the new lines."""
    additions = current - release
    breaks = {
        (subject, was)
        for subject, was in release - current
        if not any(satisfies(other, subject) and satisfies(now, was) for other, now in additions)
    }
    return breaks, additions
