"""Protobuf wrappers, as gRPC clients in other languages send them."""

from __future__ import annotations

import sys

from google.protobuf.wrappers_pb2 import StringValue

from snakepit._proto import snakepit_bridge_pb2 as pb
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import bridge_stub, local_cluster
from tests.support.waiting import WAIT_S, wait_until

# Packed, this is two newlines and a number, which is valid JSON.
PHONE = "2025550123"


def test_a_packed_string_of_digits_stays_a_string() -> None:
    with local_cluster() as cluster, cluster.connect() as client:
        pool = {"adapter": "tests.cluster.caller_tools", "python": sys.executable, "size": 1}
        client.put_pool("logged", pool | {"journal": "full"})
        session, stub = client.create_session("s"), bridge_stub(cluster.endpoints[0])
        variable = pb.RegisterVariableRequest(session_id="s", name="phone", type="string")
        variable.initial_value.Pack(StringValue(value=PHONE))
        stub.RegisterVariable(variable, timeout=WAIT_S)
        assert session["phone"] == PHONE

        wait_until(lambda: "starts" in snakepit("tool", "ls", "--endpoints", cluster.endpoints[0]))
        call = pb.ExecuteToolRequest(session_id="s", tool_name="starts")
        call.parameters["name"].Pack(StringValue(value=PHONE))
        assert stub.ExecuteTool(call, timeout=WAIT_S).success
        source = ("--endpoints", cluster.endpoints[0])
        assert f'name="{PHONE}"' in snakepit("log", "replay", "--session", "s", "--wide", *source)
        # Released verifiers compute this field, so its rules can't change.
        assert f'"name":{PHONE}' in snakepit("log", "export", *source)
