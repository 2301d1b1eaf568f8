"""Tests that each code block of the documentation is run or checked by some test."""

from __future__ import annotations

import importlib
from pathlib import Path

from tests.manual import documents, examples
from tests.manual.examples import Block

# Blocks in these languages show what an example prints, or a diagram.
SHOWN = ("output", "mermaid")
# The blocks that no test runs: the page, the beginning of the block, and the reason.
NOT_RUN = [
    ("CONTRIBUTING.md", "", "these commands build the project and run these tests"),
    ("cluster-tests/earlier/README.md", "", "it builds an earlier release"),
    (
        "proto/evidence-format.md",
        "snakepit/<cluster id>",
        "it describes a format; test_verify.py tests it",
    ),
    ("docs/operations/backup.md", "cp ", "the Rust tests in backups::runbooks run it"),
    ("docs/operations/backup.md", "snakepit ", "the Rust tests in backups::runbooks run it"),
    ("docs/operations/operating.md", '{"format_version"', "the Rust tests in faults::lost_files use it"),
    ("docs/operations/upgrade.md", "for host in a b c", "it needs ssh, apt and systemd on three machines"),
    ("python/examples/chat/README.md", "pip install torch", "it downloads a language model"),
]


def is_listed(block: Block, entry: tuple[str, str, str]) -> bool:
    return block.page == entry[0] and block.text.startswith(entry[1])


def test_each_block_has_a_test_or_a_reason() -> None:
    # Tests take their blocks when they are imported, and this run may have selected only some of them.
    folder = Path(__file__).parents[1]
    for path in folder.rglob("test_*.py"):
        if "@examples_of(" in path.read_text():
            importlib.import_module(".".join(path.relative_to(folder.parent).with_suffix("").parts))
    blocks = {
        block for page in examples.pages() for block in examples.read(page) if block.language not in SHOWN
    }
    run = {
        block
        for page in (*documents.FIRST_PAGES, documents.MODELS, *documents.runnable())
        for block in documents.runnable_blocks(page)
    }
    untested = blocks - run - examples.TAKEN
    missing = sorted(f"{b.page}:{b.line}" for b in untested if not any(is_listed(b, e) for e in NOT_RUN))
    assert not missing, "give these blocks to a test with `examples_of`, or add them to NOT_RUN"
    unused = [entry for entry in NOT_RUN if not any(is_listed(block, entry) for block in untested)]
    assert not unused, "remove these entries from NOT_RUN"


def test_all_kinds_of_blocks_are_found() -> None:
    text = "```\na\n```\n## One\n- item\n  ```sh\n  ## b\n  ```\n~~~toml title\nc\n~~~\n"
    assert examples.parse("page", text) == [
        Block("page", 1, "", "", "a\n"),
        Block("page", 6, "One", "sh", "## b\n"),
        Block("page", 9, "One", "toml title", "c\n"),
    ]
