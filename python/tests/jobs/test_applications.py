"""Three applications finish their work, whoever dies in the middle of it."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator

import pytest

from snakepit import Client, Session
from tests.jobs import applications
from tests.jobs.nodes import Nodes, running
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(3, applications, 1, concurrency="thread", slots=6) as nodes:
        yield nodes


@pytest.mark.parametrize("victim", ["worker", "follower", "leader", "all"])
def test_applications_survive_a_death(nodes: Nodes, client: Client, outside: Outside, victim: str) -> None:
    def place(name: str, patience_s: float) -> Session:
        order = client.create_session(f"{name}-{victim}")
        client.call("place", order, amount=40, patience_s=patience_s, outside=outside.path)
        return order

    leader = nodes.cluster.leader()
    node = leader if victim == "leader" else leader % 3 + 1
    nodes.run_jobs_only_on(node)
    upload = client.submit("count_words", text="a b\nc\nd e f", outside=outside.path)
    approved = place("approved", 10 * FOREVER_S)
    assert client.call("decide", approved, approved=True).value == "approved"
    chat = client.create_session(f"chat-{victim}")
    turns = [chat.submit("answer", text=text, outside=outside.path) for text in "abc"]
    wait_until(lambda: len(outside.visits()) == 3)
    wait_until(lambda: upload.status().progress == {"line": 2, "of": 3, "words": 3})
    assert "chat" not in chat
    client.resume_jobs()
    forgotten = place("forgotten", 0.5)

    if victim == "worker":
        os.kill(outside.visits()[0].pid, signal.SIGKILL)
    elif victim == "all":
        nodes.restart_all()
    else:
        nodes.restart(node)
    wait_until(lambda: len(outside.visits()) >= 6)
    outside.open()

    assert client.job(upload.id).result(WAIT_S) == {"line": 3, "of": 3, "words": 6}
    assert outside.texts("upload") == ["upload"] * 2

    approved.job("charge").result(WAIT_S)
    assert approved["state"] == "paid"
    # The bank was asked twice, and can tell that it was for the same payment.
    assert outside.texts("bank") == [f"bank {approved.id} {approved['receipt']}"] * 2
    assert approved.job("timeout").status().state == "waiting"
    assert forgotten.job("timeout").result(WAIT_S) == "declined"
    assert client.call("decide", forgotten, approved=True).value == "declined"

    assert client.call("answer", chat, text="d", outside=outside.path).value == "d after 6"
    assert [turn.result(0) for turn in turns] == ["a after 0", "b after 2", "c after 4"]
    assert chat["chat"] == ["a", "a after 0", "b", "b after 2", "c", "c after 4", "d", "d after 6"]


def test_either_the_person_or_the_timer_decides(client: Client, outside: Outside) -> None:
    outside.open()
    for number in range(6):
        order = client.create_session(f"race-{number}")
        client.call("place", order, amount=1, patience_s=0.002 * number, outside=outside.path)
        is_approved = client.call("decide", order, approved=True).value != "declined"
        assert (order.job("timeout").result(WAIT_S) != "declined") == is_approved
        if is_approved:
            order.job("charge").result(WAIT_S)
        assert order["state"] == ("paid" if is_approved else "declined")
        assert len(outside.visits(f"bank {order.id} ")) == is_approved
