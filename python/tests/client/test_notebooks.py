"""Tests of the tables that notebooks show."""

from __future__ import annotations

import re
from typing import Any

import pandas as pd

import snakepit
from snakepit import LocalCluster, testing
from tests.support import user_tools
from tests.support.fake_node import FakeNode

ATTACK = "<script>alert(1)</script>"


def rows(shown: Any) -> list[list[str]]:
    """The texts of a table."""
    html = shown._repr_html_()
    return [re.findall(r"<t[hd]>(.*?)</t[hd]>", row) for row in html.split("<tr>")[1:]]


def test_sessions_and_histories() -> None:
    with testing.connect(user_tools, principal=ATTACK) as client:
        session = client.create_session("s")
        assert session._repr_html_() == "<p>empty</p>"
        session["x"] = ATTACK
        session["x"] = "b" * 1000
        session[ATTACK] = 1
        escaped = "&lt;script&gt;alert(1)&lt;/script&gt;"
        assert rows(session) == [["name", "value"], [escaped, "1"], ["x", "b" * 199 + "…"]]
        assert [row[:4] for row in rows(session.list_variables())][:2] == [
            ["name", "value", "type", "version"],
            [escaped, "1", "integer", "1"],
        ]
        history = session.history("x")
        table = rows(history)
        assert [row[0] for row in table] == ["version", "2", "1"]
        assert (table[2][1], table[2][3]) == (escaped, escaped)
        # A table takes nothing away.
        assert [version.version for version in history] == [2, 1]
        assert [row[0] for row in rows(history)] == ["version", "2", "1"]
        for value in range(100):
            session["n"] = value
        assert "more than" not in session.history("n")._repr_html_()
        session["n"] = 100
        assert len(rows(session.history("n"))) == 101
        assert "There are more than 100 rows" in session.history("n")._repr_html_()


def test_list_of_sessions(node: FakeNode) -> None:
    with snakepit.connect(f"unix:{node.socket}") as client:
        for number in range(3):
            client.create_session(f"job-{number}", metadata={"team": "<a>"})
        table = rows(client.sessions("job-*"))
        assert [row[0] for row in table] == ["id", "job-0", "job-1", "job-2"]
        assert table[1][3] == "{&#x27;team&#x27;: &#x27;&lt;a&gt;&#x27;}"


def test_log(cluster: LocalCluster) -> None:
    with cluster.connect(principal="ada") as client:
        client.create_session("shown")["x"] = 1
        # The table of a log that is followed does not wait for new events.
        log = client.log(session="shown", follow=True)
        assert [(row[3], row[4]) for row in rows(log)] == [
            ("event", "who"),
            ("SessionCreated", "ada"),
            ("VariableRegistered", "ada"),
        ]
        assert next(log).kind == "SessionCreated"
        log.close()


def test_data_frames() -> None:
    with testing.connect(user_tools) as client:
        session = client.create_session("s")
        session["x"] = 1
        session["x"] = 2
        frame = pd.DataFrame(session.history("x"))
        assert (list(frame["value"]), list(frame["who"])) == ([2, 1], ["test", "test"])
        assert list(pd.DataFrame(session.list_variables())["name"]) == ["x"]
