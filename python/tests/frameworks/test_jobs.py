"""Agents as jobs: an interrupted turn leaves a thread that can continue, and an old attempt cannot write."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from snakepit import Client, Job, connect, errors
from snakepit.integrations import _fenced
from snakepit.integrations.langgraph import SnakepitSaver
from tests.frameworks import agent_tools, common  # noqa: F401
from tests.jobs.nodes import Nodes, running
from tests.jobs.outside import Outside
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

pytestmark = needs_nodes
INTERRUPTED = "The tool call was interrupted. It may or may not have taken effect."


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    # It has no login, which would name a cluster.
    home = tmp_path_factory.mktemp("home")
    # A cancelled turn keeps running, as it does in a busy pool.
    pool = {"concurrency": "thread", "slots": 4, "cancel_grace_ms": FOREVER_MS, "env": {"HOME": str(home)}}
    # Users need a node key.
    key = str(home / "node.key")
    snakepit("cluster", "keygen", key)
    with running(1, agent_tools, 1, {"SNAKEPIT_NODE__KEY": key}, **pool) as nodes:
        yield nodes


@pytest.fixture
def client(nodes: Nodes) -> Client:
    return nodes.client


@pytest.fixture
def outside(tmp_path: Path) -> Iterator[Outside]:
    yield Outside(tmp_path)
    Outside(tmp_path).open()


def chat(nodes: Nodes, outside: Outside) -> list[str]:
    with SnakepitSaver(nodes.cluster.endpoints) as saver:
        state = agent_tools.builder.compile(checkpointer=saver).get_state(agent_tools.config_of(outside.path))
    return [message.text for message in state.values.get("messages", [])]


def turn_in_tool_call(nodes: Nodes, outside: Outside) -> Job:
    job = nodes.client.submit("answer", outside=outside.path, text="search")
    wait_until(lambda: outside.texts("slow") and "quick" in chat(nodes, outside))
    return job


def test_a_killed_turn_resumes(nodes: Nodes, outside: Outside) -> None:
    job = turn_in_tool_call(nodes, outside)
    os.kill(outside.visits("slow")[0].pid, signal.SIGKILL)
    outside.open()
    job.result()
    assert chat(nodes, outside) == ["search", "calls", "quick", "slow", "about slow"]
    assert len(outside.texts("model")) == 2


def test_a_cancelled_turn_cannot_damage_the_next_one(nodes: Nodes, client: Client, outside: Outside) -> None:
    job = turn_in_tool_call(nodes, outside)
    job.cancel()
    client.call("answer", outside=outside.path, text="next")
    expected = ["search", "calls", "quick", INTERRUPTED, "next", "about next"]
    assert chat(nodes, outside) == expected
    outside.open()
    wait_until(lambda: outside.texts("fenced"))
    assert chat(nodes, outside) == expected
    job.retry().result()
    assert chat(nodes, outside) == ["next", "about next", "search", "calls", "quick", "slow", "about slow"]


@pytest.mark.parametrize("steps", [1, 2])
def test_a_turn_can_leave_its_stream_early(
    nodes: Nodes, client: Client, outside: Outside, steps: int
) -> None:
    outside.open()
    client.call("answer_async", outside=outside.path, text="search", steps=steps)
    client.call("answer_async", outside=outside.path, text="next", steps=9)
    texts = chat(nodes, outside)
    assert (texts.count("search"), texts[-2:]) == (1, ["next", "about next"])


def test_other_frameworks_write_as_the_attempt(client: Client) -> None:
    assert client.call("other_frameworks").value == ["s"]
    for session in ("openai-agents/job", "adk/job/ann/s"):
        assert {event.cause.call_id[:4] for event in client.log(session=session)} == {"job:"}


def test_a_job_reaches_only_the_chats_of_its_user(nodes: Nodes, client: Client) -> None:
    client.call("write_chat", user="bob")
    line = nodes.command(
        "user", "add", "eve", "--sessions", "adk/teams/eve*", "--sessions", "adk/teams"
    ).split()[-1]
    with connect(line, timeout_s=WAIT_S) as eve:
        assert eve.call("write_chat", user="eve").value == ["eve"]
        with pytest.raises(errors.ToolError, match=r"eve may not use session.*pass endpoints"):
            eve.call("write_chat", user="tom")
        with pytest.raises(errors.ToolError, match=r"eve may not use session.*pass endpoints"):
            eve.call("share_memory")


def test_a_principal_keeps_its_own_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SNAKEPIT_ENDPOINTS", raising=False)
    monkeypatch.setattr("snakepit._transport._targets._LOCAL_CLUSTER", f"unix:{tmp_path}/none.sock")
    with SnakepitSaver(principal="reports") as saver:
        assert not isinstance(saver._client._sender.transport, _fenced._Transport)
