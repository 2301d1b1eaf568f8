"""Every reader gets values, and filters return what matches."""

from __future__ import annotations

import json
import re
import struct
import sys
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.any_pb2 import Any as Packed

from snakepit import Client, LocalCluster, errors
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolRequest
from snakepit.verify import _arguments
from snakepit.verify._values import VALUE_FIELDS
from tests.audit import payout_tools
from tests.audit.commands import Cli, get, put_all
from tests.manual.examples import ROOT
from tests.support.real_nodes import bridge_stub, local_cluster
from tests.support.waiting import wait_until

RAW = b'{"binary_format": "raw", "dtype": "float32", "shape": %s}'
ONE_BYTE = {"__snakepit_bytes__": "/w=="}
# What a client can send, as the type, the content and the payload, and what the log shows for it.
ARGUMENTS: list[tuple[str, bytes, bytes, Any]] = [
    ("snakepit.map", b' {"a": 1,\n"a": [1E2, -0, 1.50]}', b"", {"a": [100.0, 0, 1.5]}),
    ("snakepit.map", rb'{"a": "\ud800", "a": 1}', b"", r'{"a": "\ud800", "a": 1}'),
    ("snakepit.list", b"[" * 127 + b"]" * 127, b"", json.loads("[" * 127 + "]" * 127)),
    ("snakepit.list", b"[" * 128 + b"]" * 128, b"", "[" * 128 + "]" * 128),
    ("snakepit.integer", b"9" * 40, b"", int("9" * 40)),
    ("snakepit.float", b"NaN", b"", "NaN"),
    ("snakepit.string", b"\xff", b"", ONE_BYTE),
    ("snakepit.bytes", b"", b"\xff", ONE_BYTE),
    ("snakepit.map", b'{"__snakepit_bytes__": "?"}', b"", {"__snakepit_bytes__": "?"}),
    ("", b"", b"", None),
    (
        "snakepit.list.binary",
        RAW % b"[1]",
        struct.pack("<f", 0.1),
        {"shape": [1], "data": [0.1], "dtype": "float32"},
    ),
    ("snakepit.list.binary", RAW % b"[2]", b"\xff", ONE_BYTE),
    ("snakepit.list.binary", RAW % b"[4294967296, 4294967296, 0]", b"", {"__snakepit_bytes__": ""}),
    ("google.protobuf.StringValue", b"\x0a\x02hi", b"", "hi"),
    ("google.protobuf.Int32Value", b"\x08" + b"\xff" * 9 + b"\x01", b"", -1),
    ("google.protobuf.Int64Value", b"\x08\x01\x08\x02", b"", "\x08\x01\x08\x02"),
    ("google.protobuf.BoolValue", b"", b"", False),
    ("google.protobuf.DoubleValue", b"\x09" + struct.pack("<d", 2.5), b"", 2.5),
]


def test_both_decoders_have_the_same_fields() -> None:
    source = (ROOT / "node/evidence/src/payload/values.rs").read_text()
    rows = re.findall(r'\("(\w+)", "(\w+)", Encoding::(\w+)\)', source)
    assert rows == [(kind, name, it.__name__.title().replace("_", "")) for kind, name, it in VALUE_FIELDS]


def test_the_verifier_agrees_on_whatever_a_call_holds(tmp_path: Path) -> None:
    with local_cluster() as cluster, cluster.connect() as client:
        cli, session = Cli(cluster.endpoints[0]), client.create_session("s")
        client.put_pool(
            "full", {"adapter": payout_tools.__name__, "size": 1, "journal": "full", "python": sys.executable}
        )
        wait_until(client.tools)
        request = ExecuteToolRequest(session_id="s", tool_name="echo")
        for number, (kind, content, payload, _) in enumerate(ARGUMENTS):
            request.parameters[f"a{number}"].CopyFrom(
                Packed(type_url=f"type.googleapis.com/{kind}", value=content)
            )
            if payload:
                request.binary_parameters[f"a{number}"] = payload
        assert not bridge_stub(cluster.endpoints[0]).ExecuteTool(request).success
        assert len(list(client.stream("words", session))) == 3
        with pytest.raises(errors.ToolError):
            client.call("fail", session)
        session.submit("statement").result()
        session.submit("sign").result()

        values = [line["change"].get("values", {}) for line in cli.lines("log", "replay", "-s", "s")]
        assert values[1]["arguments"] == {f"a{number}": row[3] for number, row in enumerate(ARGUMENTS)}
        assert [item for it in values for item in it.get("chunks", ())] == ["one", {"two": 2}, ONE_BYTE]
        assert {"result": ONE_BYTE} in values
        assert {"error": {"type": "ValueError", "message": "no funds"}} in values
        assert {"result": [["a line of a statement"] * 1_000, None]} in values
        assert [it.fields.get("values", {}).keys() for it in client.log(session="s")] == [
            it.keys() for it in values
        ]
        key = cli.json("log", "checkpoint")["key"]
        for form in ("jsonl", "cloudevents", "parquet"):
            cli.run("log", "export", "--values", "--form", form, "--out", tmp_path / form)
            assert cli.json("log", "verify", tmp_path / form, "--key", key)["verified"]


def test_every_reader_gets_values(bank: LocalCluster, client: Client, cli: Cli) -> None:
    session = client.create_session("readers")
    session.submit("payout", job_name="pay", account="DE7", amount=70).result()
    values = {"arguments": {"account": "DE7", "amount": 70}, "arguments_if_declared": {"job_name": "pay"}}
    [submit] = client.log(session=session, events=["JobSubmitted"])
    assert submit.fields["values"] == values
    assert cli.lines("log", "export", "-s", "readers")[1]["change"]["values"] == values
    assert json.loads(get(bank, "/v1/events?session=readers"))["items"][1]["change"]["values"] == values
    assert "DE7" in get(bank, f"/event?position={submit.position}")
    assert '→ "paid 70 to DE7"' in cli.run("log", "replay", "-s", "readers", "--wide").stdout
    session.delete_session()
    shown = cli.run("job", "show", "pay@readers").stdout
    assert "paid 70 to DE7" in shown
    assert "its session was deleted" in shown


def test_a_signed_export_has_values_only_by_option(
    client: Client, cli: Cli, key: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    client.create_session("signed").submit("payout", account="DE8", amount=80).result()
    first, *_, last = cli.lines("log", "replay", "-s", "signed")
    plain, decoded = tmp_path / "plain", tmp_path / "decoded"
    cli.run("log", "export", "--out", plain, "--since", first["time"], "--until", last["time"])
    in_range = [it["hash"] for it in cli.lines("log", "replay") if first["time"] <= it["time"] < last["time"]]
    assert [json.loads(line)["hash"] for line in plain.read_bytes().splitlines()] == in_range
    assert b'"values"' not in plain.read_bytes()

    cli.run("log", "export", "--out", decoded, "--values")
    assert "was begun with --values" in cli.run("log", "export", "--out", decoded, code=2).stderr
    decoded.write_bytes(decoded.read_bytes().replace(b'"amount":80', b'"amount":10'))
    assert _arguments.main([str(decoded), "--key", key]) == 1
    assert "change.values.arguments.amount is 10, but the bytes contain 80" in capsys.readouterr().err


def test_filters_split_batches(bank: LocalCluster, client: Client, cli: Cli) -> None:
    sessions = [
        client.create_session(f"of-{it}").with_options(principal=f"shop/{it}") for it in ("bea", "cem")
    ]
    rounds = 0

    def batches() -> list[list[str]]:
        return [[call["principal"] for call in it.fields["calls"]] for it in client.log(principal="shop/*")]

    def share_a_batch() -> bool:
        nonlocal rounds
        rounds += 1
        for session in sessions:
            client.call("echo", session)
        return any(len(set(callers)) == 2 for callers in batches())

    wait_until(share_a_batch)
    wait_until(lambda: sum(map(len, batches())) == 2 * rounds)
    for name, value in (("session", "of-bea"), ("principal", "shop/b*")):
        table = cli.run("log", "replay", f"--{name}", value).stdout
        assert len(re.findall(r"of-bea +CallsRecorded +1 call: echo +shop/bea +tool echo", table)) == rounds
        texts = [
            get(bank, f"{path}{name}={value}")
            for path in (
                "/log?",
                "/v1/events?with_calls=true&",
                "/v1/events?with_calls=true&newest_first=true&",
            )
        ]
        for text in (table, str(cli.lines("log", "replay", f"--{name}", value)), *texts):
            assert "shop/bea" in text
            assert "shop/cem" not in text
    assert [call["session"] for call in cli.json("calls", "-s", "of-bea", "--limit", 0)] == [
        "of-bea"
    ] * rounds
    own_events = json.loads(get(bank, "/v1/events?session=of-bea"))["items"]
    assert {event["session"] for event in own_events} == {"of-bea"}
    whole = cli.run("log", "export", "--principal", "shop/bea")
    assert "shop/cem" in whole.stdout
    assert whole.stderr.count("warning: exports keep whole events") == 1


def test_searches_reach_old_events(bank: LocalCluster, client: Client, cli: Cli) -> None:
    client.create_session("old").with_options(principal="rare")["needle"] = 1
    put_all(client.create_session("new"), {f"v{number}": 0 for number in range(20)})
    [event] = cli.lines("log", "tail", "--since", "1h", "--principal", "rare", "--limit", 1)
    assert event["change"]["name"] == "needle"
    assert "needle" in get(bank, "/log?principal=rare&since=1h")
    assert "No events found" in get(bank, "/log?principal=rare&until=1h")


def test_tables_show_short_values_whole_and_say_when_they_shorten(client: Client, cli: Cli) -> None:
    name, short, long = "order-" + "7" * 60, "s" * 50, "l" * 200
    session = client.create_session(name).with_options(principal="p" * 60)
    session["credit_limit"] = 1500000
    session["note"] = short
    commands = [
        ["log", "replay", "-s", name],
        ["log", "state", "--at", "0s", "-s", name],
        ["log", "diff", "1", "0s", "-s", name],
        ["log", "blame", name],
        ["var", "ls", "-s", name],
    ]
    for command in commands:
        table = cli.run(*command)
        assert "1500000" in table.stdout
        assert short in table.stdout
        assert "--wide" not in table.stderr
    session["letter"] = long
    for command in commands:
        assert "--wide" in cli.run(*command).stderr
        assert long in cli.run(*command, "--wide").stdout
