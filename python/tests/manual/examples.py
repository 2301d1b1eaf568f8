"""The code blocks of the documentation, and which tests run them."""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
_PAGES = (
    "*.md",
    "docs/**/*.md",
    "proto/*.md",
    "python/README.md",
    "python/examples/**/*.md",
    "cluster-tests/*/README.md",
)
# Their blocks show signatures and forms of commands, not examples.
_GENERATED = {"docs/reference/cli.md", "docs/reference/python-api.md"}
_BLOCK = re.compile(r"^( *)(```+|~~~+)([^\n]*)\n(.*?)^\1\2$", re.DOTALL | re.MULTILINE)
_HEADING = re.compile(r"^## (.*)", re.MULTILINE)


@dataclass(frozen=True)
class Block:
    """A code block. `heading` is that of its section, and empty before the first one."""

    page: str
    line: int
    heading: str
    language: str
    text: str


# The blocks that `examples_of` has given to tests.
TAKEN: set[Block] = set()


def pages() -> list[str]:
    """The paths of all pages that can have examples, from the root of the repository."""
    found = {str(path.relative_to(ROOT)) for pattern in _PAGES for path in ROOT.glob(pattern)}
    return sorted(found - _GENERATED)


def parse(page: str, text: str) -> list[Block]:
    """All blocks of a text, also those without a language and those in lists."""
    blocks = []
    heading, end = "", 0
    for match in _BLOCK.finditer(text):
        heading = [heading, *_HEADING.findall(text, end, match.start())][-1]
        line = text.count("\n", 0, match.start()) + 1
        content = textwrap.dedent(match[4]) if match[1] else match[4]
        blocks.append(Block(page, line, heading, match[3].strip(), content))
        end = match.end()
    return blocks


def read(page: str, heading: str | None = None, language: str | None = None) -> list[Block]:
    """The blocks of a page. If a heading or a language is given, only those with it."""
    blocks = parse(page, (ROOT / page).read_text())
    found = [b for b in blocks if heading in (None, b.heading) and language in (None, b.language)]
    assert found or (heading, language) == (None, None), f"{page} has no such block: {heading=}, {language=}"
    return found


def examples_of(
    page: str,
    heading: str | None = None,
    language: str | None = None,
    *,
    name: str = "examples",
    count: int | None = None,
) -> pytest.MarkDecorator:
    """Give these blocks, or the first `count`, to a test as its argument `name`. They then count as tested.

    So the test must use each of them: in a loop, or by unpacking the list, which fails if the page has more.
    """
    blocks = read(page, heading, language)[:count]
    TAKEN.update(blocks)
    return pytest.mark.parametrize(name, [blocks], ids=[Path(page).stem])
