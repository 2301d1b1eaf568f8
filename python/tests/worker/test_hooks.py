"""Which functions named `initialize` and `cleanup` run as lifecycle hooks."""

from __future__ import annotations

from types import ModuleType

import pytest

from snakepit import testing, tool

PREAMBLE = """
import contextlib, functools, pytest
from snakepit import durable, step, tool
ran = []
@tool
def one() -> int:
    return 1
"""
IN_LIBRARY = """
patch.setattr(pytest, "NAME", lambda: ran.append(1), raising=False)
pytest.NAME.__module__ = "pytest"
"""


@pytest.mark.parametrize("name", ["initialize", "cleanup"])
@pytest.mark.parametrize(
    ("source", "is_hook", "warning"),
    [
        ("def NAME(days=30): ran.append(1)", True, ""),
        ("async def NAME(): ran.append(1)", True, ""),
        ("@durable\ndef NAME(days=30): ran.append(1)", False, ""),
        ("@tool(name='other')\ndef NAME(days): ran.append(1)", False, ""),
        ("@step\ndef NAME(): ran.append(1)", False, ""),
        ("def NAME(text): ran.append(1)", False, "requires arguments"),
        ("import json as NAME", False, ""),
        (f"def NAME(): ran.append(1)\nNAME.__module__ = {__name__!r}", True, ""),
        (f"{IN_LIBRARY}from pytest import NAME", False, "from the library pytest"),
        (f"{IN_LIBRARY}from pytest import NAME\none.__module__ = 'pytest'", True, ""),
        (f"{IN_LIBRARY}NAME = functools.partial(pytest.NAME)", True, ""),
        ("def other(): ran.append(1)\nother.__module__ = 'pytest'\nNAME = other", True, ""),
        ("stack = contextlib.ExitStack()\nstack.callback(ran.append, 1)\nNAME = stack.close", True, ""),
    ],
)
def test_hooks_of_a_module(
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    source: str,
    is_hook: bool,
    warning: str,
) -> None:
    module = ModuleType("adapter")
    vars(module)["patch"] = monkeypatch
    exec(PREAMBLE + source.replace("NAME", name), vars(module))
    with testing.connect(module) as client:
        assert client.call("one").value == 1
    assert module.ran == ([1] if is_hook else [])
    assert warning in caplog.text
    assert bool(caplog.text) == bool(warning)


def test_a_tool_of_a_class_is_no_hook() -> None:
    ran = []

    class Tools:
        @tool
        def cleanup(self, days: int = 30) -> None:
            ran.append(days)

    with testing.connect(Tools) as client:
        client.call("cleanup", days=1)
    assert ran == [1]
