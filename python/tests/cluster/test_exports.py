"""Tests that export data from a real cluster, verify it, and read it as docs/operations/evidence.md shows."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

import duckdb
import pyarrow.parquet as pq
import pytest

import snakepit
from snakepit import LocalCluster

TABLE_COLUMNS = [
    ("uint64", "position", False),
    ("timestamp[ms, tz=UTC]", "time", True),
    ("uint64", "time_ms", False),
    ("string", "session", False),
    ("uint64", "revision", False),
    ("string", "event", False),
    ("string", "change", False),
    ("string", "principal", False),
    ("bool", "principal_verified", False),
    ("string", "cause_request", True),
    ("string", "cause_call", True),
    ("string", "cause_tool", True),
    ("string", "cause_worker", True),
    ("uint64", "cause_node", True),
    ("uint64", "raft_index", False),
    ("uint64", "raft_term", False),
    ("binary", "hash", False),
    ("binary", "bytes", False),
    ("string", "cause_code", True),
    ("string", "cause_tool_version", True),
]


def snakepit_log(cluster: LocalCluster, *arguments: str) -> Any:
    """Run `snakepit log` and return its output. The command must succeed."""
    completed = subprocess.run(
        [os.environ["SNAKEPIT_BIN"], "log", *arguments, "-o", "json"],
        env=os.environ | {"SNAKEPIT_ENDPOINTS": ",".join(cluster.endpoints)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    return json.loads(completed.stdout)


def is_valid(cluster: LocalCluster, file: Path) -> bool:
    """Whether the verifier accepts an export."""
    key = snakepit_log(cluster, "checkpoint")["key"]
    command = [sys.executable, "-m", "snakepit.verify", str(file), "--key", key]
    completed = subprocess.run(command, capture_output=True, text=True, check=False)
    assert completed.returncode in {0, 1}, completed.stderr
    return completed.returncode == 0


@pytest.fixture(scope="module")
def session_id(cluster: LocalCluster) -> str:
    """The id of a session with changes, some of which are hard to display."""
    with snakepit.connect(cluster.endpoints, principal="ada") as client:
        session = client.create_session(f"exported-{uuid.uuid4().hex}")
        for value in range(20):
            session["x"] = value
        session["private"] = {"$serde_json::private::Number": "1", "b": [1.5, "é😀"]}
        return session.id


@pytest.fixture
def export(cluster: LocalCluster, session_id: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An export in the working directory, with the name used in the documentation."""
    assert session_id
    monkeypatch.chdir(tmp_path)
    snakepit_log(cluster, "export", "--out", "events.jsonl")
    return tmp_path / "events.jsonl"


def test_modified_export_is_rejected(cluster: LocalCluster, export: Path) -> None:
    assert is_valid(cluster, export)
    data = export.read_bytes()
    export.write_bytes(data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])
    assert not is_valid(cluster, export)


@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")
def test_jq_reads_exports(export: Path, session_id: str) -> None:
    jq_filter = f'select(.session == "{session_id}" and .change.name == "x") | .change.value'
    completed = subprocess.run(
        ["jq", "-c", jq_filter, str(export)], capture_output=True, text=True, check=True
    )
    assert completed.stdout.split() == [str(value) for value in range(20)]


def test_exported_table_has_the_same_events_and_verifies(cluster: LocalCluster, export: Path) -> None:
    last = len(lines := export.read_text(encoding="utf-8").splitlines())
    snakepit_log(cluster, "export", "--out", "table.parquet", "--form", "parquet", "--to", str(last))
    table = pq.read_table("table.parquet")
    assert [(str(field.type), field.name, field.nullable) for field in table.schema] == TABLE_COLUMNS
    for row, text in zip(table.to_pylist(), lines, strict=True):
        line = json.loads(text)
        assert json.loads(row["change"]) == line["change"]
        assert row["principal"] == line["principal"]["name"]
        assert row["principal_verified"] == line["principal"]["verified"]
        cause = {name: row[f"cause_{name}"] for name in ("request", "call", "tool", "worker", "node")}
        assert {name: value for name, value in cause.items() if value is not None} == line["cause"]
        assert row["time"].timestamp() * 1000 == pytest.approx(row["time_ms"])
        assert (row["hash"].hex(), row["bytes"]) == (line["hash"], base64.b64decode(line["bytes"]))
        for name in ("position", "time_ms", "session", "revision", "event", "raft_index", "raft_term"):
            assert row[name] == line[name]
    key = snakepit_log(cluster, "checkpoint")["key"]
    assert snakepit_log(cluster, "verify", "table.parquet", "--key", key)["verified"]
    [(count,)] = duckdb.execute("SELECT count(DISTINCT position) FROM 'table.parquet'").fetchall()
    assert count == last
