"""Tests of all kinds of adapters: modules, classes and `execute_tool`, with their instances and sessions."""

from __future__ import annotations

from types import ModuleType
from typing import Any

import pytest

from snakepit import Adapter, errors, tool
from snakepit.worker import _host
from tests.support import adapters
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import WAIT_S


def test_instance_per_request(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.PerRequest")
    assert {spec.name for spec in link.hello.tools} >= {"count", "log"}
    assert [link.ask("count") for _ in range(3)] == [1, 1, 1]
    assert link.error(link.call("fail")).type == "KeyError"
    assert link.ask("log") == ["initialize", "cleanup"] * 4 + ["initialize"]


def test_instance_lives_as_long_as_its_stream(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.PerRequest")
    assert link.result(link.call("stream", n=3, stream=True)).success


@pytest.mark.parametrize("setting", ["class", "environment"])
def test_instance_per_worker(node: FakeNode, setting: str) -> None:
    if setting == "class":
        link, _ = node.start("tests.support.adapters.PerWorker")
    else:
        link, _ = node.start("tests.support.adapters.PerRequest", SNAKEPIT_WORKER_INSTANCE="worker")
    assert [link.ask("count") for _ in range(3)] == [1, 2, 3]
    assert link.ask("log") == ["initialize"]


@pytest.mark.parametrize("adapter", ["PerRequest", "PerWorker"])
@pytest.mark.parametrize("tool", ["session_id", "session_id_async"])
def test_self_session(node: FakeNode, adapter: str, tool: str) -> None:
    link, _ = node.start(f"tests.support.adapters.{adapter}")
    assert link.value(link.call(tool, session="s1")) == "s1"
    assert "no session" in link.error(link.call(tool)).message


def test_session_in_a_thread_has_a_hint() -> None:
    with pytest.raises(errors.Refused, match="no call is running in this thread") as caught:
        adapters.PerRequest().session_id()
    assert "session = self.session" in caught.value.hint


def test_slow_constructor_is_logged_once(node: FakeNode) -> None:
    link, worker = node.start("tests.support.adapters.Slow")
    assert [link.ask("one"), link.ask("one")] == [1, 1]
    worker.terminate()
    log = worker.communicate()[1].decode()
    assert log.count("creating tests.support.adapters.Slow took ") == 1
    assert 'instance = "worker"' in log


def test_execute_tool_accepts_any_name(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.Plain")
    assert {spec.name: dict(spec.metadata) for spec in link.hello.tools}["execute_tool"] == {
        "dispatch": "any"
    }
    assert link.value(link.call("ignored", session="s1", a=1)) == {
        "tool": "ignored",
        "arguments": {"a": 1},
        "session": "s1",
        "same": True,
    }
    assert link.result(link.call("numbers", n=2, stream=True)).success


def test_async_execute_tool(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.AsyncPlain")
    assert link.ask("any", a=1) == ["any", {"a": 1}]


def test_session_requests_have_the_calls_token(node: FakeNode, link: Link) -> None:
    first = link.call("put", session="s1", name="x", value={"a": [1, 2.5]})
    assert link.value(first) == "s1"
    assert link.value(link.call("look", session="s1", name="x")) == {"a": [1, 2.5]}
    assert link.value(link.call("look_async", session="s1", name="x")) == {"a": [1, 2.5]}
    tokens = {name: metadata.get("x-snakepit-call-token") for name, metadata in node.bridge.metadata}
    assert tokens == {"Commit": "token-1", "GetVariable": "token-3"}
    missing = link.error(link.call("look", session="s1", name="y"))
    assert (missing.type, missing.message) == ("VariableNotFoundError", "Variable not found: y")


@pytest.mark.parametrize("slots", ["1", "2"])
def test_async_session(node: FakeNode, slots: str) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS=slots)
    spec = next(spec for spec in link.hello.tools if spec.name == "keep_async")
    assert [parameter.name for parameter in spec.parameters] == ["name", "value"]
    for value in range(2):
        for tool_name in ("keep_async", "keep_in_own_loop"):
            assert link.value(link.call(tool_name, session="s1", name="x", value=value)) == value
    stream = link.call("keep_all_async", session="s1", stream=True, values=[5, 6])
    assert link.result(stream).success
    assert [chunk.data for chunk in link.chunks[stream]] == [b"5", b"6"]
    tokens = {metadata.get("x-snakepit-call-token") for _, metadata in node.bridge.metadata}
    assert tokens == {f"token-{sequence}" for sequence in range(1, 6)}


@pytest.mark.parametrize(
    ("adapter", "settings", "complaint"),
    [
        ("tests.support.adapters.Empty", {}, b"has no tools"),
        ("tests.support.adapters.Missing", {}, b"tests.support.adapters has no class Missing"),
        ("nowhere.at.all", {}, b"there is no module nowhere.at"),
        ("tests.support.tools", {"SNAKEPIT_WORKER_SLOTS": "0"}, b"SNAKEPIT_WORKER_SLOTS is '0'"),
        (
            "tests.support.adapters.Plain",
            {"SNAKEPIT_WORKER_SLOTS": "2", "SNAKEPIT_WORKER_INSTANCE": "worker"},
            b"one instance per request",
        ),
    ],
)
def test_invalid_adapters_are_refused_at_the_start(
    node: FakeNode, adapter: str, settings: dict[str, str], complaint: bytes
) -> None:
    worker = node.spawn(adapter, **settings)
    _, err = worker.communicate(timeout=WAIT_S)
    assert complaint in err
    assert worker.returncode == 2


def test_imported_object_with_every_attribute_is_not_a_tool() -> None:
    class Everything:
        """Like `sqlalchemy.func` and `polars.col`."""

        def __getattr__(self, name: str) -> Any:
            return self

        def __call__(self, *arguments: Any) -> Any:
            return self

    @tool
    def add(a: int, b: int) -> int:
        return a + b

    module = ModuleType("adapter")
    vars(module).update(func=Everything(), add=add)
    assert list(_host.Host(module, instance=None, slots=1).entries) == ["add"]


def test_a_class_can_opt_out_of_the_preferred_instance_per_worker() -> None:
    def per_worker(*bases: type, **attributes: object) -> bool:
        source = type("Tools", bases, {"ping": tool(name="ping")(lambda self: 1), **attributes})
        return _host.Host(source, instance="prefer_worker", slots=1).per_worker

    assert per_worker()
    assert per_worker(Adapter)
    assert not per_worker(Adapter, instance="request")
    assert not per_worker(type("Base", (Adapter,), {"instance": "request"}))
