"""Tests that whatever Python allows around a tool works, or is refused by name when the adapter is loaded."""

from __future__ import annotations

import abc
import functools
import operator
from collections.abc import Callable
from types import ModuleType
from typing import Any

import pytest

from snakepit import errors, tool
from snakepit._offers.source import create_host
from snakepit._tools._tool import metadata_of
from snakepit.worker import _host
from tests.support import decorated
from tests.support.fake_node import FakeNode

_WITH_SESSION = {
    "runs_itself",
    "runs_with_helper",
    "runs_in_old_style",
    "without_name",
    "observed",
    "shielded",
    "placed",
    "dispatched",
    "partial",
    "model",
    "predict",
    "predict_async",
}
_STREAMS = {"observed_stream", "cached_stream", "observed_async_stream", "iterator", "async_iterator"}


@pytest.mark.parametrize("slots", ["1", "2"])
def test_decorated_functions_are_tools(node: FakeNode, slots: str) -> None:
    link, _ = node.start("tests.support.decorated", SNAKEPIT_WORKER_SLOTS=slots)
    specs = {spec.name: spec for spec in link.hello.tools}
    assert set(specs) == {*_WITH_SESSION, *_STREAMS, "plain", "unmarked_iterator"}
    assert {name for name, spec in specs.items() if spec.supports_streaming} == _STREAMS
    for name in _WITH_SESSION:
        assert {p.name for p in specs[name].parameters} >= {"x"}, name
        assert link.value(link.call(name, session="s1", x=3)) == ["s1", 3], name
    for name in _STREAMS:
        stream = link.call(name, stream=True, to=2)
        assert link.result(stream).success, name
        assert [chunk.data for chunk in link.chunks[stream]] == [b"0", b"1"], name
    assert link.ask("plain", x=1) == 1
    assert (specs["partial"].description, specs["model"].description) == (
        "Add two numbers.",
        "A model in memory.",
    )


def test_unexpected_stream_has_a_remedy(node: FakeNode) -> None:
    link, _ = node.start("tests.support.decorated")
    assert "supports_streaming=True" in link.error(link.call("unmarked_iterator")).message
    assert "supports_streaming" not in link.error(link.call("iterator", to=1)).message


def test_decorated_methods_are_tools(node: FakeNode) -> None:
    link, _ = node.start("tests.support.decorated.Methods")
    names = {spec.name for spec in link.hello.tools}
    assert names == {"static", "static_tool", "of_class", "tool_of_class", "placed", "runs_itself"}
    assert {name: link.ask(name, x=1) for name in names} == dict.fromkeys(names, 1)


def test_async_tools_stay_on_the_loop() -> None:
    entries = _host.load("tests.support.decorated").entries
    on_loop = {name for name, entry in entries.items() if entry.is_async}
    assert on_loop == {"observed", "shielded", "predict_async", "observed_async_stream"}


def test_gaps_between_places_get_their_defaults(node: FakeNode) -> None:
    link, _ = node.start("tests.support.decorated")
    assert link.value(link.call("placed", session="s1", y=5)) == ["s1", 1]


@pytest.mark.parametrize(
    ("mark", "complaint"),
    [
        (lambda: tool(property(decorated.plain)), "plain is a property"),
        (lambda: tool(functools.singledispatchmethod(decorated.plain)), "plain is a singledispatchmethod"),
        (lambda: tool(functools.cached_property(decorated.plain)), "plain is a cached_property"),
        (lambda: tool("text")(functools.partialmethod(decorated.plain)), "plain is a partialmethod"),
        (lambda: tool(operator.neg), "neg takes a by position only"),
        (lambda: tool(dict), "parameters of the tool dict are not known"),
    ],
)
def test_what_cannot_be_a_tool_is_refused_by_name(mark: Callable[[], Any], complaint: str) -> None:
    with pytest.raises(errors.Invalid, match=complaint) as caught:
        mark()
    assert "def" in caught.value.hint or "remove" in str(caught.value)


def test_different_functions_with_one_name_are_refused() -> None:
    module = ModuleType("adapter")
    fast, slow = decorated.Model(1), decorated.Model(2)
    vars(module).update(fast=tool(name="predict")(fast), slow=tool(name="predict")(slow))
    with pytest.raises(errors.Invalid, match="several tools named predict: fast, slow") as caught:
        _host.Host(module, instance=None, slots=1)
    assert '@tool(name="slow")' in caught.value.hint


def test_adapter_that_needs_its_class_says_so() -> None:
    module = ModuleType("models")

    class Models:
        @tool
        def one(self) -> int:
            return 1

    Models.__module__ = "models"
    module.Models = Models  # type: ignore[attr-defined]
    with pytest.raises(errors.Invalid, match="models has no tools") as caught:
        _host.Host(module, instance=None, slots=1)
    assert "use models.Models as adapter" in caught.value.hint


class _Base:
    @tool
    def one(self) -> int:
        return 1


class _NeedsPath(_Base):
    def __init__(self, path: str, *, size: int, mode: str = "r") -> None: ...


class _Abstract(_Base, abc.ABC):
    @abc.abstractmethod
    def load(self) -> None: ...


class _Injected(_Base):
    @decorated.observe
    def __init__(self, path: str) -> None: ...


class _Optional(_Base):
    def __init__(self, path: str = "", *others: str, **named: str) -> None: ...


def test_constructors_that_workers_cannot_call_are_refused() -> None:
    with pytest.raises(errors.Invalid, match=r"constructor of tests\.\S+\._NeedsPath requires path, size,"):
        _host.Host(_NeedsPath, instance=None, slots=1)
    with pytest.raises(errors.Invalid, match="_Abstract is abstract") as caught:
        create_host(_Abstract, slots=1)
    assert caught.value.hint.startswith("define load")
    # The decorator may supply the argument.
    for source in (_Injected, _Optional):
        assert _host.Host(source, instance=None, slots=1).entries


def test_unnamed_functions_can_be_served_with_a_name() -> None:
    with pytest.raises(errors.Invalid, match="not a function with a name") as caught:
        create_host([decorated.partial], slots=1)
    assert 'tool(name="...")' in caught.value.hint
    host = create_host([tool(name="add")(functools.partial(decorated._add, y=1))], slots=1)
    assert list(host.entries) == ["add"]


def test_objects_without_attributes_are_wrapped() -> None:
    method = decorated.Model(1).predict
    assert metadata_of(tool(method)) is not None
    assert metadata_of(method) is None
