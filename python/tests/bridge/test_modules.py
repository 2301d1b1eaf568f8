"""Tests of the small modules of `snakepit_bridge`: heartbeats, references, checks and commands."""

from __future__ import annotations

import asyncio
from typing import Any

import grpc
import pytest

import snakepit_bridge_pb2_grpc as service
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit_bridge import HeartbeatClient, HeartbeatConfig, SessionContext, ZeroCopyRef, cli, grpc_server
from snakepit_bridge.base_adapter_threaded import ThreadSafeAdapter, thread_safe_method
from snakepit_bridge.dspy_integration import create_variable_aware_program
from snakepit_bridge.telemetry import emit, is_enabled, set_backend
from snakepit_bridge.telemetry.stream import TelemetryStream
from snakepit_bridge.thread_safety_checker import ThreadSafetyChecker, check_adapter
from tests.bridge.adapters import OldTools
from tests.support.fake_bridge import FakeBridge
from tests.support.fake_node import FakeNode
from tests.support.waiting import wait_until


def test_heartbeats_end_with_the_session(bridge: FakeBridge, stub: Any) -> None:
    client = HeartbeatClient(stub, "s1", {"interval_ms": 5, "unknown": 1})
    assert (client.start(), client.start()) == (True, False)
    wait_until(lambda: bridge.calls["Heartbeat"] >= 3)
    del bridge.sessions["s1"]
    wait_until(lambda: not client.running)
    client.stop()


def test_heartbeats_without_an_answer(bridge: FakeBridge, stub: Any) -> None:
    bridge.fail_next = [(grpc.StatusCode.UNAVAILABLE, "gone")] * 2
    timeouts: list[bool] = []
    config = HeartbeatConfig(interval_ms=5, max_missed_heartbeats=2)
    client = HeartbeatClient(stub, "s1", config, on_timeout=lambda: timeouts.append(True))
    client.start()
    wait_until(lambda: timeouts)
    assert client.missed == 2
    assert not HeartbeatClient(stub, "s1", HeartbeatConfig(enabled=False)).start()


def test_heartbeats_with_asyncio(node: FakeNode) -> None:
    async def run() -> None:
        async with grpc.aio.insecure_channel(f"unix:{node.socket}") as channel:
            client = HeartbeatClient(service.BridgeServiceStub(channel), "s1", {"interval_ms": 5})
            client.start()
            await asyncio.to_thread(wait_until, lambda: node.bridge.calls["Heartbeat"])
            assert client.running
            await client.stop()

    asyncio.run(run())


def test_heartbeat_settings_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SNAKEPIT_HEARTBEAT_CONFIG", '{"ping_interval_ms": 7, "dependent": false}')
    config = HeartbeatConfig.from_environment()
    assert (config.interval_ms, config.dependent, config.max_missed_heartbeats) == (7, False, 3)


def test_references_are_maps_in_messages() -> None:
    reference = ZeroCopyRef("dlpack", shape=(2, 3), ref=5, metadata={"unit": "m"})
    value = reference.to_dict()
    assert value == {
        "__snakepit_zero_copy__": True,
        "kind": "dlpack",
        "shape": [2, 3],
        "ref": 5,
        "unit": "m",
    }
    assert ZeroCopyRef.from_dict(value) == reference
    with pytest.raises(ValueError, match="not a zero-copy reference"):
        ZeroCopyRef.from_dict({"kind": "dlpack"})


def test_concurrent_calls_are_reported() -> None:
    assert check_adapter(OldTools) == ["OldTools does not declare __thread_safe__ = True"]
    checker = ThreadSafetyChecker(strict=True)

    @checker.watch
    def nested(depth: int) -> None:
        if depth:
            nested(depth - 1)

    with pytest.raises(RuntimeError, match="2 times at once"):
        nested(1)
    assert list(checker.report().values()) == [1]


def test_thread_safe_methods_are_counted() -> None:
    class Counted(ThreadSafeAdapter):
        @thread_safe_method
        async def outer(self) -> dict[str, int]:
            return await asyncio.to_thread(self.inner, "tracker")

        @thread_safe_method
        def inner(self, key: str) -> Any:
            return self.get_stats()[key]

    adapter = Counted()
    keys = ("total_requests", "total_active_requests", "active_threads", "threads_seen")
    assert asyncio.run(adapter.outer()) == dict.fromkeys(keys, 2)
    with pytest.raises(KeyError):
        adapter.inner("unknown")
    assert [adapter.get_stats()["tracker"][key] for key in keys] == [3, 0, 0, 2]
    assert thread_safe_method(lambda: "no adapter")() == "no adapter"


def test_program_follows_variables(stub: Any) -> None:
    class Predictor:
        rate = 0.0

        def __init__(self, scale: int) -> None:
            self.scale = scale

        def __call__(self, x: float) -> float:
            return x * self.rate * self.scale

    context = SessionContext(stub, "s1")
    context["rate"] = 2.0
    program = create_variable_aware_program(
        Predictor, 3, session_context=context, variable_bindings={"rate": "rate"}
    )
    assert program(1.0) == 6.0
    SessionContext(stub, "s1")["rate"] = 5.0
    assert program(1.0) == 15.0


def test_reader_selects_telemetry_events() -> None:
    async def run() -> list[str]:
        stream = TelemetryStream(events_max=1)
        stream.controls.apply(pb.TelemetryControl(filter=pb.TelemetryEventFilter(allow=["a.*"])))
        previous = set_backend(stream)
        try:
            assert is_enabled()
            for name in ("b.1", "a.1", "a.2"):
                emit(name)
        finally:
            set_backend(previous)
        event = await anext(stream.events())
        assert stream.dropped == 1
        return list(event.event_parts)

    assert asyncio.run(run()) == ["a", "1"]


def test_commands(node: FakeNode, capsys: pytest.CaptureFixture[str]) -> None:
    adapter = "tests.bridge.adapters.OldTools"
    assert (cli.main(["tools", adapter]), cli.main(["check", adapter])) == (0, 0)
    assert cli.main(["ping", f"unix:{node.socket}"]) == 0
    assert cli.main(["check", "tests.missing"]) == 1
    output = capsys.readouterr()
    assert '"name": "add"' in output.out
    assert f"{adapter}: 3 tools, not declared as thread-safe\nhello\n" in output.out
    assert "error: " in output.err


def test_server_refuses_wrong_adapters(capsys: pytest.CaptureFixture[str]) -> None:
    grpc_server.main(["--adapter", "tests.bridge.adapters.OldTools", "--health-check", "--port", "0"])
    with pytest.raises(SystemExit, match="2"):
        grpc_server.main(["--adapter", "tests.bridge.adapters.OldTools"], threaded=True)
    assert "__thread_safe__" in capsys.readouterr().err
