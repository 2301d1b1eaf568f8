"""The questions of docs/guides/sql.md, in DuckDB."""

from __future__ import annotations

from pathlib import Path

import duckdb
import pytest

from snakepit import LocalCluster
from tests.cluster.test_exports import snakepit_log
from tests.manual.examples import Block, examples_of


@examples_of("docs/guides/sql.md", language="sql")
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
    monkeypatch.chdir(tmp_path)
    snakepit_log(cluster, "export", "--form", "parquet", "--out", "events.parquet")
    written = snakepit_log(cluster, "state", "--at", "0s", "--form", "parquet", "--out", "state.parquet")
    assert written == {"file": "state.parquet", "rows": 6}

    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    # Python would need another package for times with a zone.
    writers, changes, deletions, unusual, messages = (
        database.sql(block.text).select("COLUMNS(lambda c: c != 'time')").fetchall() for block in examples
    )
    assert [(row[0], row[3]) for row in writers] == [("ada", 3), ("bob", 1)]
    assert changes[-1] == ("b", "bob", None, "100", "5000")
    assert deletions == [("bob", "SessionDeleted", "gone", None)]
    assert unusual == [("b", "5000", "bob")]
    assert messages == [("a", 1, "user", "I want a Refund")]
    assert database.sql("SELECT session, variable, item, value IS NULL FROM 'state.parquet'").fetchall() == [
        ("a", "credit_limit", None, False),
        ("a", "messages", None, True),
        ("a", "messages", 0, False),
        ("a", "messages", 1, False),
        ("b", "credit_limit", None, False),
        ("empty", None, None, True),
    ]
