"""Protobuf wrappers, as gRPC clients in other languages send them."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import DoubleValue, StringValue

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit.verify._values import to_text, values_of
from tests.audit.commands import Cli, get
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import bridge_stub, local_cluster
from tests.support.waiting import WAIT_S, wait_until

# Packed, this is two newlines and a number, which is valid JSON.
PHONE = "2025550123"


def test_a_packed_string_of_digits_stays_a_string(tmp_path: Path) -> None:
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

        cli = Cli(cluster.endpoints[0])
        [event] = client.log(session="s", events=["CallStarted"])
        assert event.fields["values"]["arguments"] == {"name": PHONE}
        [line] = cli.lines("log", "replay", "--session", "s", "--event", "CallStarted")
        assert line["change"]["values"]["arguments"] == {"name": PHONE}
        assert f'"arguments":{{"name":"{PHONE}"}}' in get(cluster, "/v1/events?session=s")

        for name, options in (("receipt", ("-s", "s")), ("export", ("--values",))):
            cli.run("log", "export", "--out", tmp_path / name, *options)
            assert f'"name":{PHONE}' in (tmp_path / name).read_text()
        cli.run("log", "export", "--out", tmp_path / "table", "--values", "--form", "parquet")
        for name in ("export", "table"):
            cli.run("log", "verify", tmp_path / name)
        verify = [sys.executable, "-m", "snakepit.verify", str(tmp_path / "receipt"), "--timeline"]
        assert f'starts(name="{PHONE}")' in subprocess.check_output(verify, text=True, timeout=WAIT_S)


@pytest.mark.parametrize(
    ("wrapper", "displayed", "exported"),
    [
        (StringValue(value="125000.50"), "125000.50", 125000.5),
        (StringValue(value="[1, 2, 3]"), "[1, 2, 3]", [1, 2, 3]),
        (StringValue(value="x" * 33 + '"'), "x" * 33 + '"', "x" * 33),
        (StringValue(value="12"), "12", "12"),
        (DoubleValue.FromString(b"\t12345678"), 6.821320051701325e-38, 12345678),
    ],
)
def test_only_exports_read_a_packed_wrapper_as_json(
    wrapper: Message, displayed: object, exported: object
) -> None:
    request = pb.ExecuteToolRequest()
    request.parameters["a"].Pack(wrapper)
    for for_display, expected in ((True, displayed), (False, exported)):
        values = values_of("CallStarted", {"arguments": request.SerializeToString()}, for_display=for_display)
        assert json.loads(to_text(values)) == {"arguments": {"a": expected}}
