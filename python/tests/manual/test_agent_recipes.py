"""Runs the recipe for follow-up messages with pydantic-ai, and a scripted model."""

from __future__ import annotations

import json
import os
import random
import runpy
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from snakepit import Client, testing
from snakepit._testing._node import Node
from tests.frameworks import agent_stage
from tests.jobs.nodes import running, state_at_end
from tests.manual.examples import Block, examples_of, read
from tests.manual.test_recipes import lines, wait_for_jobs
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

PAGE = "docs/guides/recipes.md"
SEED = int(os.environ.get("SNAKEPIT_SEED", "1"))
# The model calls a tool for a message that begins with "work", and otherwise repeats the new messages.
# Both note their calls in files, and wait while the file `hold-NAME` exists.
CONVERSATION = """
import asyncio, json
from pathlib import Path
from pydantic_ai import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

async def reach(name, note):
    with Path(FOLDER, name).open("a") as file:
        file.write(json.dumps(note) + "\\n")
    while Path(FOLDER, f"hold-{name}").exists():
        await asyncio.sleep(0.02)

@agent.tool_plain
async def work(crashes: bool) -> str:
    await reach("tool", "began")
    if crashes and not Path(FOLDER, "crashed").exists():
        Path(FOLDER, "crashed").touch()
        os._exit(1)
    await reach("tool", "ended")
    return "done"

async def reply(messages, _):
    prompts = [part.content for part in messages[-1].parts if isinstance(part, UserPromptPart)]
    texts = [text for it in prompts for text in ([it] if isinstance(it, str) else it)]
    await reach("model", texts)
    if texts == ["fail"]:
        raise ValueError("the model is down")
    if any(text.startswith("work") for text in texts):
        return ModelResponse([ToolCallPart("work", {"crashes": "work and crash" in texts})])
    return ModelResponse([TextPart(" ".join(texts) or "finished")])

agent.model = FunctionModel(reply)
"""


def write_module(folder: Path, block: Block, additions: str) -> Path:
    path = folder / "recipe.py"
    path.write_text(f"{block.text}\nFOLDER = {str(folder)!r}\n{additions}")
    return path


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("conversation")


@pytest.fixture(scope="module")
def client(folder: Path) -> Iterator[Client]:
    write_module(folder, read(PAGE, "Run agents")[0], CONVERSATION)
    pool = {"cwd": str(folder), "env": {"MODEL": "test"}, "slots": 4, "concurrency": "thread"}
    with running(1, SimpleNamespace(__name__="recipe"), 1, **pool) as nodes:
        yield nodes.client


@pytest.fixture
def chat(client: Client, folder: Path, request: pytest.FixtureRequest) -> SimpleNamespace:
    def notes(name: str) -> list:
        return [json.loads(line) for line in lines(folder / name)]

    def send(text: str) -> None:
        client.call("send", session, text=text, idempotency_key=text)

    def saved() -> list[list[str]]:
        """The user's messages in each turn."""
        wait_for_jobs(session)
        parts = [[part for message in turn for part in message["parts"]] for turn in session["history"]]
        prompts = [[it["content"] for it in turn if it["part_kind"] == "user-prompt"] for turn in parts]
        return [[text for it in turn for text in ([it] if isinstance(it, str) else it)] for turn in prompts]

    for name in ("model", "tool"):
        (folder / name).unlink(missing_ok=True)
    session = client.create_session(request.node.name)
    return SimpleNamespace(session=session, notes=notes, send=send, saved=saved)


@needs_nodes
def test_a_follow_up_waits_for_the_tool_and_a_late_one_gets_its_own_turn(chat, folder):
    (folder / "hold-tool").touch()
    chat.send("work and crash")
    wait_until(lambda: chat.notes("tool"))
    for text in ("one", "two", "one"):
        chat.send(text)
    (folder / "hold-model").touch()
    (folder / "hold-tool").unlink()
    # This is the job's last request, so it won't look into the inbox again.
    wait_until(lambda: len(chat.notes("model")) == 2)
    chat.send("late")
    (folder / "hold-model").unlink()
    assert chat.saved() == [["work and crash", "one", "two"], ["late"]]
    assert chat.notes("model") == [["work and crash"], ["one", "two"], ["late"]]
    assert chat.notes("tool") == ["began", "began", "ended"]


@needs_nodes
def test_messages_at_any_moment_are_handled_once_and_in_order(chat):
    print(f"SNAKEPIT_SEED={SEED}")

    def user(name: str) -> list[str]:
        dice, texts = random.Random(f"{SEED} {name}"), []
        for number in range(15):
            texts.append(f"{dice.choice(['work', 'say'])} {name}{number}")
            chat.send(texts[-1])
            time.sleep(dice.random() * 0.3)
        return texts

    with ThreadPoolExecutor() as threads:
        sent = list(threads.map(user, "ab"))
    saved = [text for turn in chat.saved() for text in turn]
    assert [text for request in chat.notes("model") for text in request] == saved
    assert [[text for text in saved if text in texts] for texts in sent] == sent


@needs_nodes
def test_the_conversation_goes_on_after_a_failure_and_a_stop(chat, folder):
    chat.send("fail")
    wait_for_jobs(chat.session)
    (folder / "hold-tool").touch()
    chat.send("work")
    wait_until(lambda: chat.notes("tool"))
    [job] = chat.session.jobs(state="running")
    chat.session.job(job.name).stop()
    chat.send("meanwhile")
    (folder / "hold-tool").unlink()
    assert state_at_end(chat.session.job(job.name)) == "cancelled"
    wait_for_jobs(chat.session)
    chat.send("again")
    assert chat.saved() == [["work"], ["meanwhile"], ["again"]]
    assert chat.notes("tool") == ["began", "ended"]
    assert chat.session["history"][-1][-1]["parts"][0]["content"] == "again"


@needs_nodes
def test_large_turns_leave_the_window(chat):
    chat.send("first")
    wait_for_jobs(chat.session)
    [turn] = chat.session["history"]
    turn[-1]["parts"][0]["content"] = "x" * 900_000
    for _ in range(6):
        chat.session.append("history", turn)
    chat.send("hello")
    wait_for_jobs(chat.session)
    assert chat.notes("model") == [["first"], ["hello"]]


def test_a_retry_answers_a_message_whose_first_request_has_failed(tmp_path, monkeypatch):
    monkeypatch.setenv("MODEL", "test")
    recipe = runpy.run_path(str(write_module(tmp_path, read(PAGE, "Run agents")[0], "")))
    world = agent_stage.World()
    world.fail("model 0", agent_stage.refusal(401))
    recipe["agent"].model = world.model("model")
    with world.stage(recipe["send"], recipe["converse"]) as stage:
        stage.client.call("send", stage.session, text="hello")
        stage.client.run_jobs()
        [failed] = stage.session.jobs(state="failed")
        assert "history" not in stage.session
        stage.result(stage.session.job(failed.name).retry())
        assert len(stage.session["history"]) == 1
    assert world.events == ["model 0"] * 2


def test_a_stop_during_the_first_request_keeps_the_message(tmp_path, monkeypatch):
    monkeypatch.setenv("MODEL", "test")
    recipe = runpy.run_path(str(write_module(tmp_path, read(PAGE, "Run agents")[0], "")))
    world = agent_stage.World()
    world.hooks["model 0"] = world.stop_and_hang
    recipe["agent"].model = world.model("model")
    with world.stage(recipe["send"], recipe["converse"]) as stage:
        stage.client.call("send", stage.session, text="hello")
        stage.until(lambda: list(stage.session.jobs(state="cancelled")))
        assert "hello" in str(stage.session["history"])


@examples_of(PAGE, "Run agents")
def test_turn_1000_costs_at_most_twice_turn_20(examples, tmp_path, monkeypatch):
    def measure(node, method, request, *rest):
        response = answer(node, method, request, *rest)
        sizes.append(request.ByteSize() + response.ByteSize())
        return response

    def turn(number):
        sizes.clear()
        client.call("send", session, text=f"{number:2000}")
        client.run_jobs()
        return len(sizes), sum(sizes)

    answer, sizes = Node.answer, []
    monkeypatch.setenv("MODEL", "test")
    monkeypatch.setattr(Node, "answer", measure)
    recipe = runpy.run_path(str(write_module(tmp_path, *examples, CONVERSATION)))
    with testing.connect([recipe["send"], recipe["converse"]]) as client:
        session = client.create_session("s")
        turn(1)
        [first] = session["history"]
        session.extend("history", [first] * 18)
        early = turn(20)
        for _ in range(11):
            session.extend("history", [first] * 89)
        late = turn(1000)
        assert session.extend("history", []) == 1000
    assert early[1] > 20 * 4000
    assert late[0] <= 2 * early[0]
    assert late[1] <= 2 * early[1]
