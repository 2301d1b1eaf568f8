"""Tests of the parser of docstrings."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit._tools._docstrings import parse

Entries = dict[str, list[str]]


def google(entries: Entries) -> list[str]:
    lines = ["Args:"]
    for name, (first, *others) in entries.items():
        lines += [f"    {name} (dict[str, int], optional): {first}", *(f"        {line}" for line in others)]
    return lines


def numpy(entries: Entries) -> list[str]:
    lines = ["Parameters", "----------"]
    for name, text in entries.items():
        lines += [f"{name} : int, optional", *(f"    {line}" for line in text)]
    return lines


def sphinx(entries: Entries) -> list[str]:
    lines = []
    for name, (first, *others) in entries.items():
        lines += [f":param int {name}: {first}", *(f"    {line}" for line in others), f":type {name}: int"]
    return lines


_LINES = st.from_regex(r"[a-z(]{1,6}( [a-z:)]{1,6}){0,3}", fullmatch=True)
_NAMES = st.from_regex(r"[a-z_][a-z0-9_]{0,5}", fullmatch=True)
_ENTRIES = st.dictionaries(_NAMES, st.lists(_LINES, min_size=1, max_size=3), min_size=1, max_size=4)
_PIECES = [
    "Args:",
    "Parameters",
    "---",
    ":param x:",
    ":type x:",
    "x:",
    "x",
    " ",
    "    ",
    "\n",
    "\t",
    "\ud800",
]


@pytest.mark.parametrize(
    ("style", "rest"),
    [(google, "Returns:\n    The sum."), (numpy, "Returns\n-------\nint"), (sphinx, ":return: The sum.")],
)
@given(entries=_ENTRIES)
def test_texts_are_read_back(style: Callable[[Entries], list[str]], rest: str, entries: Entries) -> None:
    lines = ["Add.", "", "More: text.", "", *style(entries), "", *rest.split("\n")]
    assert parse("\n    ".join(lines)) == (
        f"Add.\n\nMore: text.\n\n{rest}",
        {name: " ".join(text) for name, text in entries.items()},
    )


@given(st.lists(st.sampled_from(_PIECES)).map("".join) | st.text())
def test_any_text_can_be_read_and_sent(text: str) -> None:
    description, parameters = parse(text)
    description.encode()
    assert all(name in text and "\n" not in entry for name, entry in parameters.items())


@pytest.mark.parametrize(
    ("text", "description", "parameters"),
    [
        ("Args:\n    a: One.\n    b: Two.\n", "", {"a": "One.", "b": "Two."}),
        ("Add.\nArgs:\na: One.\n\nNote: slow.", "Add.\n\nNote: slow.", {"a": "One."}),
        ("Add.\n\nArgs:\n  a: One.\n\n  **more: Others.", "Add.", {"a": "One.", "more": "Others."}),
        ("Add.\n\nParameters\n---\na, b : int\n  Terms.", "Add.", {"a": "Terms.", "b": "Terms."}),
        ("Add.\n\nArguments:\n  Any two numbers.", "Add.\n\nArguments:\n  Any two numbers.", {}),
        ("Add.\n\nArgs:", "Add.\n\nArgs:", {}),
    ],
)
def test_unusual_sections(text: str, description: str, parameters: dict[str, str]) -> None:
    assert parse(text) == (description, parameters)
