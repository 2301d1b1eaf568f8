"""Tests that the names of both Snakepit versions exist and work."""

from __future__ import annotations

import importlib
import logging
import sys
from collections.abc import Iterator
from typing import Any

import pytest

import snakepit
import snakepit_bridge
from snakepit.worker import _host
from snakepit.worker._execution import _interface
from snakepit_bridge import SessionContext, configure_logging, telemetry
from snakepit_bridge.base_adapter import BaseAdapter, tool
from snakepit_bridge.base_adapter_threaded import (
    ThreadSafeAdapter,
    require_thread_safe,
    validate_thread_safety,
)
from snakepit_bridge.variable_aware_mixin import VariableAwareMixin
from tests.bridge.adapters import OldTools
from tests.support.fake_bridge import FakeBridge

NAMES = {
    "snakepit_bridge": "SessionContext VariableProxy VariableNotFoundError VariableType TypeValidator "
    "HeartbeatClient HeartbeatConfig ZeroCopyRef configure_logging get_logger __version__",
    "snakepit_bridge.session_context": "SessionContext VariableProxy VariableNamespace BatchUpdater "
    "CachedVariable VariableNotFoundError",
    "snakepit_bridge.base_adapter": "BaseAdapter ToolMetadata tool",
    "snakepit_bridge.types": "VariableType TypeValidator FloatValidator IntegerValidator StringValidator "
    "BooleanValidator serialize_value deserialize_value validate_constraints",
    "snakepit_bridge.serialization": "TypeSerializer BINARY_THRESHOLD",
    "snakepit_bridge.variable_aware_mixin": "VariableAwareMixin",
    "snakepit_bridge.cli": "main",
    "snakepit_bridge.dspy_integration": "VariableAwareModule create_variable_aware_program",
    "snakepit_bridge.grpc_server": "main",
    "snakepit_bridge.grpc_server_threaded": "main",
    "snakepit_bridge.heartbeat": "HeartbeatClient HeartbeatConfig",
    "snakepit_bridge.telemetry.stream": "TelemetryStream",
    "snakepit_bridge.thread_safety_checker": "ThreadSafetyChecker check_adapter",
    "snakepit_bridge.zero_copy": "ZeroCopyRef",
    "snakepit_bridge.logging_config": "configure_logging get_logger",
    "snakepit_bridge.telemetry": "emit span set_backend otel_span get_correlation_id set_correlation_id",
    "snakepit_bridge.base_adapter_threaded": "ThreadSafeAdapter thread_safe_method require_thread_safe "
    "validate_thread_safety",
    "snakepit_bridge.adapters": "TemplateAdapter",
    "snakepit_bridge.adapters.base": "BaseAdapter tool",
    "snakepit_bridge.adapters.template": "TemplateAdapter",
    "snakepit_bridge.adapters.showcase": "ShowcaseAdapter",
    "snakepit_bridge.adapters.showcase.showcase_adapter": "ShowcaseAdapter",
    "snakepit_bridge.adapters.showcase.tool": "Tool StreamChunk",
    "snakepit_bridge.adapters.threaded_showcase": "ThreadedShowcaseAdapter",
    "snakepit_bridge_pb2": "Variable ExecuteToolRequest",
    "snakepit_bridge_pb2_grpc": "BridgeServiceStub BridgeServiceServicer",
}


@pytest.mark.parametrize("module", NAMES)
def test_names(module: str) -> None:
    module_object = importlib.import_module(module)
    missing = [name for name in NAMES[module].split() if not hasattr(module_object, name)]
    assert not missing


def test_exports_are_complete_and_documented() -> None:
    assert set(snakepit_bridge.__all__) | {"__version__"} == set(NAMES["snakepit_bridge"].split())
    for name in snakepit_bridge.__all__:
        assert getattr(snakepit_bridge, name).__doc__, name


# --- base adapter ---


def test_adapters_describe_and_register_their_tools(bridge: FakeBridge, stub: Any) -> None:
    adapter = OldTools()
    specs = {spec.name: spec for spec in adapter.get_tools()}
    assert sorted(specs) == ["add", "count", "execute_tool"]
    parameters = [(p.name, p.type, p.required, p.validation_json) for p in specs["add"].parameters]
    assert parameters == [("a", "float", True, ""), ("b", "float", False, '{"default": 1}')]
    assert specs["count"].supports_streaming
    assert adapter.call_tool("add", a=1, b=2) == 3
    with pytest.raises(AttributeError, match="tool not found: nope"):
        adapter.call_tool("nope")
    assert sorted(adapter.register_with_session("s1", stub)) == ["add", "count", "execute_tool"]
    assert dict(bridge.requests)["RegisterTools"].worker_id == f"python-{id(adapter)}"


def test_base_adapter_has_the_session(stub: Any) -> None:
    assert BaseAdapter().session_id is None
    adapter = BaseAdapter()
    context = SessionContext(stub, "s1")
    adapter.set_session_context(context)
    assert adapter.session_id == "s1"
    assert adapter.session_context is adapter._session_context is context


def test_decorator_stores_both_kinds_of_metadata() -> None:
    @tool("About", required_variables=["x"], idempotent=True)
    def marked() -> None: ...

    metadata = marked._tool_metadata  # type: ignore[attr-defined]
    assert (metadata.description, metadata.required_variables, metadata.idempotent) == ("About", ["x"], True)

    @tool
    def bare() -> None:
        """Say what it does."""

    assert bare._tool_metadata.description == "Say what it does."  # type: ignore[attr-defined]


def test_thread_safety() -> None:
    class Unsafe(BaseAdapter):
        pass

    assert validate_thread_safety(ThreadSafeAdapter)
    assert not validate_thread_safety(Unsafe)
    with pytest.raises(TypeError, match="__thread_safe__"):
        require_thread_safe(Unsafe)
    adapter = ThreadSafeAdapter()
    adapter.set_thread_local("a", 1)
    with adapter.acquire_lock(), adapter.acquire_lock():
        assert adapter.get_thread_local("a") == 1
    adapter.clear_thread_local()
    assert adapter.get_thread_local("a", "none") == "none"


# --- mixins ---


def test_attributes_follow_variables(stub: Any) -> None:
    class Predictor(VariableAwareMixin):
        rate = 0.0

    ctx = SessionContext(stub, "s1")
    ctx["rate"] = 2.0
    predictor = Predictor(session_context=ctx)
    predictor.bind_to_variable("rate")
    assert predictor.rate == 2.0
    SessionContext(stub, "s1")["rate"] = 5.0
    assert predictor.sync_variables() == {"rate": 5.0}
    assert predictor.rate == 5.0
    assert predictor.sync_variables() == {}
    predictor.set_variable("new", 1)
    assert predictor.get_variable("new") == 1
    assert predictor.get_variable("gone", "default") == "default"


# --- telemetry ---


class RecordingBackend:
    def __init__(self) -> None:
        self.events: list[Any] = []

    def emit(self, event: Any) -> None:
        self.events.append(event)


@pytest.fixture
def backend() -> Iterator[RecordingBackend]:
    backend = RecordingBackend()
    previous = telemetry.set_backend(backend)
    try:
        yield backend
    finally:
        telemetry.set_backend(previous)


def test_events_and_spans(backend: RecordingBackend) -> None:
    with telemetry.correlation("c1"):
        telemetry.emit(["a", "b"], {"n": 1, "f": 0.5, "t": "x", "big": 2**70}, {"k": 1})
        with telemetry.span("work") as event_metadata:
            event_metadata["found"] = 3
        with pytest.raises(ValueError, match="no"), telemetry.span("fails"):
            raise ValueError("no")
    telemetry.emit("late", correlation_id="c2")
    names = [".".join(event.event_parts) for event in backend.events]
    assert names == ["a.b", "work.start", "work.stop", "fails.start", "fails.exception", "late"]
    assert [event.correlation_id for event in backend.events] == ["c1"] * 5 + ["c2"]
    first = backend.events[0].measurements
    assert (first["n"].int_value, first["f"].float_value, first["t"].string_value) == (1, 0.5, "x")
    assert first["big"].string_value == str(2**70)
    assert backend.events[2].metadata["found"] == "3"
    assert backend.events[4].metadata["error_type"] == "ValueError"


def test_otel_span_without_opentelemetry(monkeypatch: pytest.MonkeyPatch) -> None:
    with telemetry.otel_span("x") as span:
        assert span is None
    monkeypatch.setenv("SNAKEPIT_ENABLE_OTLP", "true")
    monkeypatch.setitem(sys.modules, "opentelemetry.trace", None)
    with telemetry.otel_span("x") as span:
        assert span is None


# --- logging, imports and errors ---


def test_logging(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SNAKEPIT_LOG_LEVEL", "debug")
    logger = configure_logging()
    try:
        assert logger.level == logging.DEBUG
        assert snakepit_bridge.get_logger("x").name == "snakepit_bridge.x"
        assert configure_logging("none").level > logging.CRITICAL
    finally:
        logger.setLevel(logging.NOTSET)


def test_ordinary_worker_does_not_import_the_bridge() -> None:
    import subprocess

    program = (
        "import sys; from snakepit.worker import _host, _worker; "
        "print(_host.load('snakepit.demo.showcase').expects_context, 'snakepit_bridge' in sys.modules)"
    )
    completed = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert completed.stdout == b"False False\n"


def test_missing_interface_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_interface, "entry_points", lambda group: ())
    host = _host.load("tests.bridge.adapters.OldTools")
    with pytest.raises(snakepit.errors.Invalid, match="OldTools expects a context object"):
        _interface.interface_of(host)


def test_error_is_the_same_class() -> None:
    assert snakepit_bridge.VariableNotFoundError is snakepit.VariableNotFoundError
