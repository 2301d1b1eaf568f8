"""The questions of docs/operations/evidence.md, in DuckDB."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import pytest

from snakepit import LocalCluster
from snakepit.integrations.pydantic_ai import ui_messages
from tests.audit import payout_tools
from tests.cluster import sql_tools
from tests.cluster.test_exports import snakepit_log
from tests.manual.examples import Block, examples_of
from tests.support.real_nodes import local_cluster
from tests.support.waiting import wait_until


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with local_cluster(adapter=payout_tools, workers=1) as cluster:
        yield cluster


def rows(database: duckdb.DuckDBPyConnection, query: Block) -> list[tuple[Any, ...]]:
    # Python would need another package for times with a zone.
    return database.sql(query.text).select("COLUMNS(lambda c: c != 'time')").fetchall()


@examples_of("docs/operations/evidence.md", "Query the log with SQL", "sql")
def test_audit_questions(
    cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, examples: list[Block]
) -> None:
    with cluster.connect(principal="ada") as ada, cluster.connect(principal="bob") as bob:
        for name in ("a", "b", "gone"):
            ada.create_session(name)["credit_limit"] = 100
        ada.create_session("empty")
        bob.session("b")["credit_limit"] = 5000
        bob.session("gone").delete_session()
        for content in ("Hello", "I want a Refund"):
            ada.session("a").append("messages", {"role": "user", "content": content})
        ada.session("b").register("chat", [{"parts": [{"content": "No refund?"}]}], type="list")
        for amount in (50, 200):
            bob.session("b").submit("payout", account="DE1", amount=amount, delay_s=3600)
    monkeypatch.chdir(tmp_path)
    snakepit_log(cluster, "export", "--form", "parquet", "--values", "--out", "events.parquet")
    written = snakepit_log(cluster, "state", "--at", "0s", "--form", "parquet", "--out", "state.parquet")
    assert written == {"file": "state.parquet", "rows": 8}

    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    changes, unusual, messages = (rows(database, block) for block in examples)
    assert changes[-1] == ("b", "bob", None, "100", "5000")
    assert unusual == [("b", "5000", "bob")]
    assert messages == [("a", 1, "I want a Refund"), ("b", 0, "No refund?")]
    others = """
        SELECT event, session, principal, change->'$.values.arguments' FROM 'events.parquet'
        WHERE event IN ('SessionDeleted', 'JobSubmitted') AND time > now() - INTERVAL 1 DAY ORDER BY position
    """
    assert database.sql(others).fetchall() == [
        ("SessionDeleted", "gone", "bob", None),
        ("JobSubmitted", "b", "bob", '{"account":"DE1","amount":50}'),
        ("JobSubmitted", "b", "bob", '{"account":"DE1","amount":200}'),
    ]
    assert database.sql("SELECT session, variable, item, value IS NULL FROM 'state.parquet'").fetchall() == [
        ("a", "credit_limit", None, False),
        ("a", "messages", None, True),
        ("a", "messages", 0, False),
        ("a", "messages", 1, False),
        ("b", "chat", None, False),
        ("b", "chat", 0, False),
        ("b", "credit_limit", None, False),
        ("empty", None, None, True),
    ]


async def ask_for_refund(cluster: LocalCluster, customer: str, is_approved: bool) -> None:
    async with cluster.connect_async(principal=customer) as client:
        session = await client.create_session(customer)
        question = {"id": "q", "role": "user", "parts": [{"type": "text", "text": "Refund, please"}]}
        await client.call("chat", session, request={"messages": [question]})
        answer = (await ui_messages(session))[-1]
        answer["parts"][-1]["state"] = "approval-responded"
        answer["parts"][-1]["approval"]["approved"] = is_approved
        await client.call("chat", session.with_options(principal="staff"), request={"messages": [answer]})


@examples_of("docs/operations/evidence.md", "What did the agents do?")
def test_agent_questions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, examples: list[Block]) -> None:
    with local_cluster(adapter=sql_tools, workers=1) as cluster:
        asyncio.run(ask_for_refund(cluster, "ada", is_approved=True))
        asyncio.run(ask_for_refund(cluster, "bob", is_approved=False))
        with cluster.connect() as client:
            session = client.session("ada").with_options(principal="ada")
            answered = session.submit("review", amount=5)
            wait_until(lambda: answered.status().questions)
            session.with_options(principal="staff").job(answered.name).answer(
                answered.status().questions[0].id, True
            )
            answered.result()
            unanswered = session.submit("review", amount=500)
            wait_until(lambda: unanswered.status().questions)
            usage = [message["usage"] for message in client.session("ada")["chat"] if "usage" in message]
            [code] = {event.cause.code for event in client.log(events=["JobStepStored"])}
        monkeypatch.chdir(tmp_path)
        snakepit_log(cluster, "export", "--form", "parquet", "--values", "--out", "events.parquet")
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    view, *queries = examples
    database.execute(view.text)
    decisions, answers, tools, tokens = (rows(database, query) for query in queries)
    assert decisions == [
        ("ada", "staff", "true", "refund", '{"amount":40}'),
        ("bob", "staff", "false", "refund", '{"amount":40}'),
    ]
    assert answers == [
        ("ada", "ada", '{"amount":5}', "staff", "true"),
        ("ada", "ada", '{"amount":500}', None, None),
    ]
    assert database.sql("SELECT result, release FROM steps WHERE step = 'pay'").fetchall() == [("5", code)]
    assert tools == [("ada", "refund", "returned", "paid 40", code)]
    assert [row[:2] for row in tokens] == [("ada", 1), ("bob", 1), ("staff", 2)]
    assert list(tokens[0][2:]) == [usage[0]["input_tokens"], usage[0]["output_tokens"]]
