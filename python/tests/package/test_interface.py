"""Tests that everything that programs for an earlier commit use still exists.

The recorded lines are in `cluster-tests/interface`. Lines are only added, never changed or removed.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.package import interface

FOLDER = Path(__file__).parents[3] / "cluster-tests" / "interface"
COMMAND = "SNAKEPIT_RECORD=1 python -m pytest tests/package/test_interface.py"


def _recorded(name: str, today: Iterable[str]) -> list[str]:
    """The lines of a file. Fails if today's interface has others, or records them if this is requested."""
    path = FOLDER / name
    recorded = set(path.read_text().splitlines()) if path.exists() else set()
    if new := set(today) - recorded:
        if os.environ.get("SNAKEPIT_RECORD") != "1":
            text = "\n".join(sorted(new))
            pytest.fail(f"{name} lacks these lines; add them with `{COMMAND}`:\n{text}", pytrace=False)
        recorded |= new
        path.write_text("".join(f"{line}\n" for line in sorted(recorded)))
    return sorted(recorded)


def test_grpc() -> None:
    today = interface.grpc_lines()
    missing = [line for line in _recorded("grpc.txt", today) if line not in today]
    assert not missing, "clients, workers or stored data of earlier releases need these items"


def test_python() -> None:
    items = interface.python_items()
    # Programs cannot rely on a private base class.
    today = [interface.to_line(path, signature) for path, signature in items.items() if " is a _" not in path]
    missing = []
    for line in _recorded("python.txt", today):
        path, parenthesis, arguments = line.partition("(")
        if path not in items or not interface.allows(items[path], parenthesis + arguments):
            missing.append(line)
    assert not missing, "programs for earlier releases use these names and arguments"


def test_calls_that_a_signature_no_longer_allows() -> None:
    def today(a: int, /, b: int, c: int = 0, *, d: int = 0, **others: int) -> None: ...

    signature = interface._signature(today)
    assert interface.to_line("f", signature) == "f(a, /, b, c=, *, d=, **others)"
    for allowed in (
        "(a, /, b)",
        "(a, /, b, c)",
        "(a, /, b, *, x=)",
        "(a, /, b, *, d)",
        "(a, /, b, c=, *, d=)",
    ):
        assert interface.allows(signature, allowed), allowed
    for refused in ("(a, /)", "(a, /, c, b)", "(a, /, b, c, d)", "(a, /, b, *args)", "(a, /, b=)", ""):
        assert not interface.allows(signature, refused), refused
