"""Separates the texts of parameters from a docstring in the style of Google, numpy or Sphinx."""

from __future__ import annotations

import inspect
import re
from typing import Final, NamedTuple

_TITLE: Final = r"(?:Keyword |Other )?(?:Args|Arguments|Parameters|Params)"
_NAME: Final = r"[\\*]*\w+"
_GOOGLE_TITLE: Final = re.compile(rf"{_TITLE}:", re.IGNORECASE)
_GOOGLE_ENTRY: Final = re.compile(rf"(?:- )?`?(?P<names>{_NAME})`? ?(?:\(.*?\) ?)?:(?P<text>.*)")
_NUMPY_TITLE: Final = re.compile(_TITLE, re.IGNORECASE)
_NUMPY_ENTRY: Final = re.compile(rf"(?P<names>{_NAME}(?:, ?{_NAME})*)(?: ?:.*)?(?P<text>)")
_UNDERLINE: Final = re.compile(r"-{3,}")
_SPHINX_ENTRY: Final = re.compile(
    rf":(?:param|parameter|arg|argument|key|keyword) (?:[^:]* )?(?P<names>{_NAME}):(?P<text>.*)"
)
_SPHINX_TYPE: Final = re.compile(rf":type {_NAME}:.*")


class Docstring(NamedTuple):
    """A docstring without its section about parameters, and the text of each parameter on one line."""

    description: str
    parameters: dict[str, str]


def parse(docstring: str) -> Docstring:
    """Read a docstring. Lines that have none of the three styles stay in the description."""
    # An escape such as `\ud800` in a docstring is no character, and could not be sent.
    lines = inspect.cleandoc(docstring.encode(errors="replace").decode()).split("\n")
    kept: list[str] = []
    texts: dict[str, str] = {}
    number = 0
    while number < len(lines):
        end = _read_section(lines, number, texts)
        if end == number:
            kept.append(lines[number])
            number += 1
        else:
            # The empty line before the section is enough.
            number = end if kept and kept[-1].strip() else _next_text(lines, end)
    return Docstring("\n".join(kept).strip(), texts)


def _read_section(lines: list[str], start: int, texts: dict[str, str]) -> int:
    """Add the entries of the section at `start` to `texts`. Returns its end, or `start` if there is none."""
    line = lines[start].strip()
    if _SPHINX_TYPE.fullmatch(line):
        return _end_of_entry(lines, start)
    if _SPHINX_ENTRY.fullmatch(line):
        first, pattern = start, _SPHINX_ENTRY
    elif _GOOGLE_TITLE.fullmatch(line):
        first, pattern = _next_text(lines, start + 1), _GOOGLE_ENTRY
    elif _NUMPY_TITLE.fullmatch(line) and _is_underlined(lines, start):
        first, pattern = _next_text(lines, start + 2), _NUMPY_ENTRY
    else:
        return start
    end, number = start, first
    while number < len(lines) and _indent(lines[number]) == _indent(lines[first]):
        entry = pattern.fullmatch(lines[number].strip())
        if entry is None or _is_underlined(lines, number):
            break
        # If entries are not indented below their title, only an empty line shows where the section ends.
        if (
            pattern is _GOOGLE_ENTRY
            and number > end > start
            and _indent(lines[first]) <= _indent(lines[start])
        ):
            break
        end = _end_of_entry(lines, number)
        text = " ".join(" ".join([entry["text"], *lines[number + 1 : end]]).split())
        texts.update({name.strip(" \\*"): text for name in entry["names"].split(",")})
        number = _next_text(lines, end)
    return end


def _end_of_entry(lines: list[str], start: int) -> int:
    """The line after the last one that is indented below the line `start`."""
    end = start + 1
    while (number := _next_text(lines, end)) < len(lines) and _indent(lines[number]) > _indent(lines[start]):
        end = number + 1
    return end


def _next_text(lines: list[str], start: int) -> int:
    """The first line from `start` that is not empty, or the number of lines."""
    return next((number for number in range(start, len(lines)) if lines[number].strip()), len(lines))


def _is_underlined(lines: list[str], number: int) -> bool:
    return number + 1 < len(lines) and _UNDERLINE.fullmatch(lines[number + 1].strip()) is not None


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip())
