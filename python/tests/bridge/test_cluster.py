"""Tests that run scripts and adapters for Snakepit with real nodes. Needs SNAKEPIT_BIN."""

from __future__ import annotations

import json
import math
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

import snakepit_bridge_pb2 as pb
from snakepit import LocalCluster
from snakepit._values import _encoding
from snakepit_bridge import SessionContext, VariableNotFoundError, VariableType
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, eventually

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def old() -> Iterator[LocalCluster]:
    with local_cluster(adapter="tests.bridge.adapters.Thermostat", workers=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def new() -> Iterator[LocalCluster]:
    # A tool that calls another tool needs a second worker.
    with local_cluster(adapter="tests.bridge.adapters_013.OnlyTools", workers=2) as cluster:
        yield cluster


@pytest.fixture
def session() -> str:
    return f"s-{uuid.uuid4().hex}"


def create_context(stub: Any, session: str) -> SessionContext:
    response = stub.InitializeSession(pb.InitializeSessionRequest(session_id=session), timeout=WAIT_S)
    assert response.success
    return SessionContext(stub, session)


def request(
    tool: str, session: str = "", metadata: dict[str, str] | None = None, /, **arguments: Any
) -> pb.ExecuteToolRequest:
    tool_request = pb.ExecuteToolRequest(session_id=session, tool_name=tool, metadata=metadata or {})
    for name, value in arguments.items():
        encoded, payload = _encoding.encode(value)
        tool_request.parameters[name].CopyFrom(encoded)
        if payload is not None:
            tool_request.binary_parameters[name] = payload
    return tool_request


def value_of(response: Any) -> Any:
    assert response.success, response.error_message
    return _encoding.decode(response.result, response.binary_result or None)


def execute(stub: Any, tool: str, session: str = "", /, **arguments: Any) -> Any:
    return value_of(stub.ExecuteTool(request(tool, session, **arguments), timeout=WAIT_S))


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (VariableType.FLOAT, 1, 1.0),
        (VariableType.FLOAT, math.inf, math.inf),
        (VariableType.INTEGER, 2**80, 2**80),
        (VariableType.STRING, "ä", "ä"),
        (VariableType.BOOLEAN, True, True),
        (VariableType.CHOICE, "a", "a"),
        (VariableType.MODULE, "m", "m"),
        (VariableType.EMBEDDING, [1.0, 0.5], [1.0, 0.5]),
        (VariableType.EMBEDDING, [0.5] * 3000, [0.5] * 3000),
        (VariableType.TENSOR, [[1, 2], [3, 4]], {"shape": [2, 2], "data": [1, 2, 3, 4]}),
        (VariableType.MAP, {"a": [1, None, {"b": 0.5}]}, {"a": [1, None, {"b": 0.5}]}),
        (VariableType.LIST, [1, "x", None], [1, "x", None]),
        (VariableType.NULL, None, None),
        (VariableType.BYTES, b"\0\xff", b"\0\xff"),
    ],
)
def test_all_types_on_all_nodes(
    three_nodes: LocalCluster, session: str, kind: VariableType, value: Any, expected: Any
) -> None:
    ctx = create_context(bridge_stub(three_nodes.endpoints[0]), session)
    assert ctx.register_variable("x", kind, value).startswith("var_x_")
    for node in range(3):
        value_on_node = SessionContext(bridge_stub(three_nodes.endpoints[node]), session)["x"]
        assert value_on_node == expected
        assert type(value_on_node) is type(expected)
    ctx["x"] = value
    assert (
        SessionContext(bridge_stub(three_nodes.endpoints[1]), session).get_variables(["x"])["x"] == expected
    )


def test_script_for_0_4(old: LocalCluster, session: str) -> None:
    with create_context(bridge_stub(old.endpoints[0]), session) as ctx:
        ctx.register_variable("rate", "float", 0.5, constraints={"min": 0, "max": 1}, metadata={"unit": "1"})
        with pytest.raises(ValueError, match="above maximum"):
            ctx["rate"] = 2
        with pytest.raises(ValueError, match="below minimum"):
            ctx.update_variable("rate", -1)
        with pytest.raises(VariableNotFoundError, match="not found"):
            ctx.get_variable("nothing")
        with pytest.raises(VariableNotFoundError):
            SessionContext(ctx.stub, session, strict_mode=True)["nothing"] = 1
        ctx["count"] = 1
        ctx["name"] = "x"
        ctx["none"] = None
        ctx["count"] = "2"
        ctx["name"] = 7
        assert (ctx["count"], ctx.v.name, ctx["none"]) == (2, "7", None)
        results = ctx.update_variables({"rate": 5, "count": 3, "nothing": 1})
        assert results["count"] is True
        assert "above maximum" in str(results["rate"])
        assert "not found" in str(results["nothing"])
        assert ctx.update_variables({"rate": 5, "count": 4}, atomic=True)["count"] is not True
        assert ctx["count"] == 3
        with pytest.raises(ValueError, match="above maximum"), ctx.batch_updates() as batch:
            batch["rate"] = 9
        variables = {item["name"]: item for item in ctx.list_variables()}
        assert sorted(variables) == ["count", "name", "none", "rate"]
        assert variables["rate"]["metadata"]["unit"] == "1"
        assert [item["name"] for item in ctx.list_variables("n*")] == ["name", "none"]
        ctx.delete_variable("none")
        assert "none" not in ctx
    with pytest.raises(grpc.RpcError) as caught:
        bridge_stub(old.endpoints[0]).GetSession(pb.GetSessionRequest(session_id=session), timeout=WAIT_S)
    error: Any = caught.value
    assert error.code() is grpc.StatusCode.NOT_FOUND


def test_adapter_for_0_4(old: LocalCluster, session: str) -> None:
    stub = bridge_stub(old.endpoints[0])
    create_context(stub, session)
    eventually(lambda: execute(stub, "values", session))
    for number in range(3):
        heated = execute(stub, "heat", session, to=20 + number)
        assert heated == {"temperature": 20.0 + number, "heated": True, "session": session}
    assert SessionContext(stub, session)["temperature"] == 22.0
    failed = stub.ExecuteTool(request("heat", session, to=99), timeout=WAIT_S)
    assert not failed.success
    assert "above maximum" in failed.error_message
    assert execute(stub, "missing", session).startswith("caught: ")
    assert execute(stub, "batch", session) == [2, [3], 2]
    assert execute(stub, "values", session)["int"] == 2**70
    assert execute(stub, "raw_stub", session)[0] == "NOT_FOUND"
    assert execute(stub, "argument", session, value=b"\0\xff") == b"\0\xff"


def test_streams_for_0_4(old: LocalCluster, session: str) -> None:
    stub = bridge_stub(old.endpoints[0])
    create_context(stub, session)
    eventually(lambda: execute(stub, "values", session))
    chunks = list(stub.ExecuteStreamingTool(request("stream", session, count=200), timeout=WAIT_S))
    data = [json.loads(chunk.data) for chunk in chunks if chunk.data]
    assert data == [{"n": number} for number in range(200)]
    assert chunks[-1].is_final


def test_adapter_for_0_13(new: LocalCluster, session: str) -> None:
    stub = bridge_stub(new.endpoints[0])
    create_context(stub, session)
    total = eventually(lambda: execute(stub, "add", session, a=2, b=3))
    assert (total, type(total)) == (5, int)
    assert execute(stub, "nothing", session) is None
    assert execute(stub, "just_bytes", session) == b"\0\xff"
    assert execute(stub, "just_object", session) == {"kind": "model", "when": "2024-01-02"}
    assert execute(stub, "remember", session, name="m", value={"a": [1, None]}) == {"a": [1, None]}
    result = value_of(stub.ExecuteTool(request("whoami", session, {"correlation_id": "c1"}), timeout=WAIT_S))
    assert (result["session_id"], result["correlation"]) == (session, "c1")
    failed = stub.ExecuteTool(request("fail", session), timeout=WAIT_S)
    assert (failed.success, failed.error.type, failed.error.message) == (False, "RuntimeError", "as asked")


def test_async_streams_for_0_13(new: LocalCluster, session: str) -> None:
    stub = bridge_stub(new.endpoints[0])
    create_context(stub, session)
    eventually(lambda: execute(stub, "add", session, a=1, b=1))
    chunks = list(stub.ExecuteStreamingTool(request("stream", session, count=3), timeout=WAIT_S))
    data = [json.loads(chunk.data) for chunk in chunks if chunk.data]
    assert data == [{"n": number, "point": {"x": number, "y": 0}} for number in range(3)]


def test_tool_calls_another_tool(new: LocalCluster, session: str) -> None:
    stub = bridge_stub(new.endpoints[0])
    ctx = create_context(stub, session)
    eventually(lambda: execute(stub, "add", session, a=1, b=1))
    assert {"add", "relay"} <= set(ctx.elixir_tools)
    assert ctx.elixir_tools["add"](a=1, b=2) == 3
    assert ctx.call_elixir_tool("add", a=4, b=2**70) == 2**70 + 4
    assert ctx.call_tool("add", a=1, b=1) == 2
    assert execute(stub, "relay", session, tool="add", arguments={"a": 5, "b": 6}) == 11
    with pytest.raises(RuntimeError, match="as asked"):
        ctx.call_elixir_tool("fail")


def test_server_of_another_process(three_nodes: LocalCluster) -> None:
    command = [sys.executable, "-m", "snakepit_bridge.grpc_server", "--port", "0"]
    adapter = ["--adapter", "tests.bridge.adapters_013.Doubler", "--elixir-address", three_nodes.endpoints[0]]
    with subprocess.Popen([*command, *adapter]) as server:
        try:
            assert eventually(lambda: execute(bridge_stub(three_nodes.endpoints[1]), "double", "", x=4)) == 8
        finally:
            server.terminate()
    assert server.returncode == 0


EARLY_SIGTERM = """
import signal, snakepit
from snakepit_bridge import grpc_server

serve = snakepit.serve

def serve_and_signal(*arguments, **options):
    service = serve(*arguments, **options)
    print("offered to", service.nodes, flush=True)
    signal.raise_signal(signal.SIGTERM)
    return service

snakepit.serve = serve_and_signal
grpc_server.main()
"""


def test_server_stops_cleanly_as_soon_as_its_tools_are_offered(new: LocalCluster) -> None:
    """SIGTERM arrives when callers can already see the tools, but `snakepit.serve` has not returned yet."""
    adapter = ["--adapter", "tests.bridge.adapters_013.Doubler", "--elixir-address", new.endpoints[0]]
    command = [sys.executable, "-c", EARLY_SIGTERM, *adapter]
    server = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert (server.returncode, server.stdout) == (0, "offered to [1]\n"), server.stderr
