"""Streamed turns as jobs: after a retry or a stop, the user and the history have the same single answer."""

from __future__ import annotations

import asyncio
import os
import signal
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit import Job, errors
from snakepit.integrations._job_turn import INTERRUPTED
from snakepit.integrations.google_adk import SnakepitSessionService
from snakepit.integrations.langgraph import SnakepitSaver, SnakepitStore
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks import turn_tools
from tests.frameworks.common import in_loop
from tests.jobs.nodes import Nodes, running
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_MS, wait_until

pytestmark = needs_nodes
ANSWER = "One moment. It is sunny."
TURN = ["Weather?", "One moment. ", "quick result", "slow result", "It is sunny."]
each_framework = pytest.mark.parametrize("kind", ["graph", "agent"])


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    # It has no login, which would name a cluster.
    environment = {"HOME": str(tmp_path_factory.mktemp("home"))}
    with running(1, turn_tools, 1, slots=4, cancel_grace_ms=FOREVER_MS, env=environment) as nodes:
        yield nodes


class Chat:
    """A session, and the thread that its jobs write."""

    def __init__(self, nodes: Nodes, kind: str, folder: Path) -> None:
        self.nodes, self.kind, self.folder, self.outside = nodes, kind, folder, Outside(folder)
        self.session = nodes.client.create_session(uuid.uuid4().hex)

    def seal(self) -> str:
        subject = uuid.uuid4().hex
        self.session = self.nodes.client.create_session(f"sealed:{subject}", subject=subject)
        return subject

    def ask(self, text: str = "Weather?", *, fail: str = "", hold: str = "") -> Job[Any]:
        """Returns once the turn has reached the point `hold`."""
        for name in (f"fail-{fail}", f"hold-{hold}"):
            (self.folder / name).touch()
        job = self.session.submit("chat", kind=self.kind, outside=self.outside.path, text=text)
        if hold:
            wait_until(lambda: self.count(hold))
        return job

    def release(self, point: str) -> None:
        (self.folder / f"hold-{point}").unlink()

    def count(self, point: str) -> int:
        return len(self.outside.texts(point))

    def history(self) -> list[str]:
        """Questions, answers and tool results, as a process outside the job reads them."""
        if self.kind not in turn_tools.GRAPHS:
            return asyncio.run(self._items())
        with SnakepitSaver(self.nodes.cluster.endpoints) as saver:
            builder = turn_tools.GRAPHS[self.kind].builder
            state = builder.compile(saver).get_state({"configurable": {"thread_id": self.outside.path}})
        assert not state.next
        return [message.text for message in state.values["messages"]]

    async def _items(self) -> list[str]:
        session = SnakepitSession(self.outside.path, self.nodes.cluster.endpoints)
        items: list[Any] = await session.get_items()
        await session.close()
        ids = [
            sorted(item["call_id"] for item in items if item.get("type") == kind)
            for kind in ("function_call", "function_call_output")
        ]
        assert ids[0] == ids[1] == sorted(set(ids[0]))
        contents = [item.get("content") or item.get("output") for item in items]
        texts = [it if isinstance(it, str) else it[0]["text"] for it in contents if it]
        return [text for text in texts if not text.startswith('{"assistant"')]


@pytest.fixture
def chat(nodes: Nodes, kind: str, tmp_path: Path) -> Iterator[Chat]:
    yield Chat(nodes, kind, tmp_path)
    for hold in tmp_path.glob("hold-*"):
        hold.unlink()


@pytest.mark.parametrize(
    ("kind", "point"),
    [("agent", "first"), *((kind, "token") for kind in ("graph", "subgraph", "agent", "handoff"))],
)
def test_a_retry_continues_the_turn(chat: Chat, point: str) -> None:
    assert chat.ask(fail=point).result() == ANSWER
    assert chat.history() == TURN
    assert [chat.count(point), chat.count("quick"), chat.count("slow")] == [2, 1, 1]
    assert chat.count("handoff") == (chat.kind == "handoff")
    assert chat.count("hook") == (0 if chat.kind in turn_tools.GRAPHS else 4)


@pytest.mark.parametrize("kind", ["graph"])
def test_a_sealed_turn_keeps_the_steps_of_its_nodes_apart_after_a_crash(chat: Chat) -> None:
    chat.seal()
    (chat.folder / "hold-balance").touch()
    job = chat.session.submit("pay_twice", outside=chat.outside.path)
    wait_until(lambda: chat.count("balance"))
    os.kill(chat.outside.visits("balance")[0].pid, signal.SIGKILL)
    wait_until(lambda: chat.count("balance") == 2)
    chat.release("balance")
    job.result()
    assert chat.outside.texts() == ["pay", "balance", "balance", "pay"]


@pytest.mark.parametrize("kind", ["graph", "agent", "tool answers"])
def test_a_conflict_replays_the_finished_turn(chat: Chat) -> None:
    job = chat.ask(hold="end")
    before = chat.history()
    chat.session["topic"] = "changed"
    chat.release("end")
    assert job.result() == ("One moment. quick result" if chat.kind == "tool answers" else ANSWER)
    assert (chat.history(), chat.count("end"), chat.count("first")) == (before, 2, 1)


@pytest.mark.parametrize("kind", ["graph", "subgraph", "agent"])
@pytest.mark.parametrize(
    ("point", "shown", "saved"),
    [
        ("first", "", TURN[:1]),
        ("slow", "One moment. ", [*TURN[:3], INTERRUPTED]),
        ("token", "One moment. It is", [*TURN[:4], "It is"]),
    ],
)
def test_a_stop_saves_what_the_user_saw(chat: Chat, point: str, shown: str, saved: list[str]) -> None:
    job = chat.ask(hold=point)
    items, text = iter(job.stream()), ""
    while text != shown:
        text += next(items)
    job.stop()
    assert (job.result(), chat.history()) == (shown, saved)
    chat.release(point)
    assert (chat.ask().result(), chat.history()) == (ANSWER, saved + TURN)


@pytest.mark.parametrize("kind", ["agent"])
def test_a_finished_call_survives_its_round(chat: Chat) -> None:
    job = chat.ask(hold="slow")
    # Both tools have started, and one has ended.
    wait_until(lambda: chat.count("hook") == 3)
    job.cancel()
    assert job.retry().result() == ANSWER
    assert (chat.history(), chat.count("quick")) == ([*TURN[:3], INTERRUPTED, TURN[4]], 1)


@pytest.mark.parametrize("kind", ["agent"])
def test_a_turn_that_is_retried_late_moves_to_the_end(chat: Chat) -> None:
    jobs = []
    for text, point in (("A", "token"), ("B", "end")):
        jobs.append(chat.ask(text, hold=point))
        jobs[-1].cancel()
        chat.release(point)
    assert [job.retry(force=True).result() for job in jobs] == [ANSWER, ANSWER]
    assert (chat.history(), chat.count("quick")) == (["A", *TURN[1:], "B", *TURN[1:]], 2)


@pytest.mark.parametrize("kind", ["agent"])
def test_a_retry_does_not_bypass_a_guardrail(chat: Chat) -> None:
    job = chat.ask("forbidden")
    with pytest.raises(errors.ToolError, match="Guardrail"):
        job.result()
    with pytest.raises(errors.ToolError, match="Guardrail"):
        job.retry().result()


@pytest.mark.parametrize("kind", ["approval"])
def test_a_needed_approval_is_no_answer(chat: Chat) -> None:
    assert [it["value"]["tool"] for it in chat.ask().result()["interrupts"]] == ["quick", "slow"]


def is_logged(nodes: Nodes, secret: str) -> bool:
    in_events = any(secret.encode() in event.data for event in nodes.client.log())
    return in_events or secret in nodes.command("worker", "logs")


@each_framework
def test_a_new_thread_is_sealed(chat: Chat, nodes: Nodes) -> None:
    subject, secret = chat.seal(), uuid.uuid4().hex
    (chat.folder / "fail-token").write_text(secret)
    job = chat.ask(secret)
    with pytest.raises(errors.ToolError, match=secret):
        job.result()
    job.retry().result()
    assert chat.history() == [secret, *TURN[1:]]
    assert not is_logged(nodes, secret)
    chat.seal()
    # A graph reads its thread before it writes, so its error could quote that subject's data.
    refusal = "Invalid: details withheld" if chat.kind == "graph" else "sealed for another subject"
    with pytest.raises(errors.SnakepitError, match=refusal):
        chat.ask().result()
    with SnakepitSaver(nodes.cluster.endpoints) as saver:
        saver.copy_thread(chat.outside.path, secret[:8])
        before = repr(list(saver.list(None, filter={"source": "loop", "step": 0})))
        nodes.client.erase_subject(subject)
        after = repr(list(saver.list(None, filter={"source": "loop", "step": 0})))
    assert (secret in before, secret in after) == (chat.kind == "graph", False)
    with pytest.raises(errors.Refused, match="erased"):
        chat.history()


@each_framework
def test_a_sealed_turn_does_not_write_to_an_unsealed_thread(chat: Chat) -> None:
    chat.ask().result()
    chat.seal()
    with pytest.raises(errors.SnakepitError, match="already exists unsealed"):
        chat.ask().result()
    assert chat.history() == TURN


@in_loop
async def test_memories_and_adk_sessions_are_sealed(nodes: Nodes) -> None:
    for user in ("ada", "bob"):
        sealed = nodes.client.create_session(f"sealed:{user}", subject=user)
        sealed.submit("remember", user=user, text=f"{user}'s").result()
    assert not is_logged(nodes, "ada's")
    service = SnakepitSessionService(nodes.cluster.endpoints)
    async with SnakepitStore(nodes.cluster.endpoints) as store:
        assert store.get(("users", "ada"), "note").value == {"text": "ada's"}
        nodes.client.erase_subject("ada")
        assert [item.value for item in store.search(("users",))] == [{"text": "bob's"}]
    [session] = (await service.list_sessions(app_name="app")).sessions
    assert session.state == {"own": "bob's", "user:note": "bob's", "app:open": True}
    assert await service.get_session(app_name="app", user_id="bob", session_id="s") == session
    await service.delete_session(app_name="app", user_id="ada", session_id="s")
    assert [info.id for info in nodes.client.sessions("*adk/app/*/s")] == ["sealed:adk/app/bob/s"]
    assert await service.get_user_state(app_name="app", user_id="ada") == {}
    await service.close()
