"""Readers show a step's objects as plain JSON, whether that is stored as it is or compressed."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import pytest

from snakepit import LocalCluster
from snakepit.verify import _arguments
from tests.audit import typed_step_tools
from tests.audit.commands import Cli, get
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

PRICE = {"amount": "19.90"}
# One result is small, one is compressed, and one is too large for a preview to parse it.
COUNTS = (1, 1_000, 3_000)
TOOLS = ("flow", "job", "with_writes")
EXPECTED = [[PRICE] * count for _ in TOOLS for count in COUNTS]
JOBS = [(f"{tool}-{count}", tool, count) for tool in TOOLS for count in COUNTS]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with local_cluster(adapter=typed_step_tools, workers=1) as cluster, cluster.connect() as client:
        for session in (client.create_session("open"), client.create_session("sealed:ann", subject="ann")):
            for name, tool, count in JOBS:
                session.submit(tool, job_name=name, count=count).result(WAIT_S)
        yield cluster


def results(changes: Iterator[Any]) -> list[Any]:
    found = (change.get("values", {}).get("result") for change in changes)
    return [it for it in found if isinstance(it, list)]


@pytest.mark.parametrize("session", ["open", "sealed:ann"])
def test_a_job_previews_its_steps(cluster: LocalCluster, session: str) -> None:
    for name, _, _ in JOBS:
        [step] = Cli(cluster.endpoints[0]).json("job", "show", f"{name}@{session}")["steps"]
        assert '[{"amount":"19.90"}' in step["result"], name
        assert "19.90" in get(cluster, f"/job?session={session}&name={name}"), name


def test_the_log_has_the_whole_json(cluster: LocalCluster) -> None:
    with cluster.connect() as client:
        assert results(it.fields for it in client.log(session="open")) == EXPECTED
    events = json.loads(get(cluster, "/v1/events?session=open&limit=1000"))["items"]
    assert results(it["change"] for it in events) == EXPECTED


def test_evidence_has_the_whole_json(
    cluster: LocalCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cli, receipt, export = Cli(cluster.endpoints[0]), tmp_path / "receipt", tmp_path / "events.parquet"
    key = cli.json("log", "checkpoint")["key"]
    cli.run("log", "export", "-s", "open", "--out", receipt)
    assert results(json.loads(it)["change"] for it in receipt.read_text().splitlines()[1:]) == EXPECTED
    assert _arguments.main([str(receipt), "--key", key, "--timeline"]) == 0
    assert capsys.readouterr().out.count('[{"amount": "19.90"}') == len(EXPECTED)

    cli.run("log", "export", "--values", "--form", "parquet", "--out", export)
    assert cli.json("log", "verify", export, "--key", key)["verified"]
    query = f"SELECT change FROM '{export}' ORDER BY position"
    assert results(json.loads(change) for (change,) in duckdb.sql(query).fetchall()) == EXPECTED
