"""What a step emits is a draft, until it commits with the step's end."""

import asyncio
import contextlib
import contextvars
import itertools
import sys
import threading
import types

import pytest

from snakepit import AsyncSession, Session, current_job, durable, step, testing, until_stopped, workflow
from snakepit._running import workflow_step
from snakepit._testing._worker import Worker
from snakepit.errors import Invalid, Refused, ToolError
from snakepit.worker._workflows._parts import DATA_BYTES_MAX, PARTS_MAX, TEXT_BYTES_MAX
from tests.jobs.nodes import running, state_at_end
from tests.support.real_nodes import needs_nodes
from tests.workflows import test_guards
from tests.workflows.test_guards import DAY, done

start = test_guards.start


def parts(session, name="chat"):
    """The saved parts, without their ids."""
    return [{key: it for key, it in part.items() if key != "id"} for part in session.get(name, [])]


def drafts(job):
    with job.stream() as stream:
        return list(stream)


def test_text_grows_data_is_replaced_and_each_variable_has_its_own_part(start):
    @step
    def answer(session):
        progress = {"done": 1}
        for value in ("Hel", {"done": 0}, 'lo "😀"', progress):
            session.emit("chat", value)
        progress["done"] = 2
        session.emit("thoughts", b"\0")
        return session.job("job").status().progress

    def run(session: Session):
        return answer(session)

    job = start(run)
    items = drafts(job)
    assert job.result() == b"\0"
    assert parts(start.session) == [{"step": "answer", "text": 'Hello "😀"', "data": {"done": 1}}]
    assert parts(start.session, "thoughts") == [{"step": "answer", "text": "", "data": b"\0"}]
    chat, thoughts = (start.session[name][0]["id"] for name in ("chat", "thoughts"))
    assert items[:5] == [
        {"id": chat, "n": 0, "text": "Hel", "variable": "chat", "step": "answer"},
        {"id": chat, "n": 1, "data": {"done": 0}},
        {"id": chat, "n": 2, "text": 'lo "😀"'},
        {"id": chat, "n": 3, "data": {"done": 1}},
        {"id": thoughts, "n": 0, "data": b"\0", "variable": "thoughts", "step": "answer"},
    ]
    assert items[5:] == [{"id": it, "saved": True} for it in (chat, thoughts)]


@pytest.mark.parametrize(
    ("write", "before"),
    [
        (lambda session: session.append("chat", "new"), ["old", "new"]),
        (lambda session: session.append("chat", "new", keep_last=1), ["new"]),
        (lambda session: session.put("chat", ["new"]), ["new"]),
        (lambda session: session.delete("chat"), []),
    ],
)
def test_the_part_follows_the_steps_own_writes_to_its_list(start, write, before):
    @step
    def answer(session):
        session.emit("chat", "hi")
        write(session)

    def run(session: Session):
        session["chat"] = ["old"]
        answer(session)

    start(run).result()
    *others, part = start.session["chat"]
    assert (others, part["text"]) == (before, "hi")


def test_a_step_can_discard_its_parts_and_begin_again(start):
    @step
    def answer(session):
        session.emit("chat", "x" * TEXT_BYTES_MAX)
        session.emit("thoughts", ["broken"])
        workflow_step.get().discard_parts()
        session.emit("chat", "whole")

    def run(session: Session):
        answer(session)

    items = drafts(start(run))
    assert [it.get("n", "discard" in it and "discard") for it in items[:5]] == [0, 0, "discard", "discard", 0]
    assert (start.session.names(), parts(start.session)) == (["chat"], [{"step": "answer", "text": "whole"}])


def test_congestion_ends_the_draft_but_not_the_part(start, monkeypatch):
    answers = iter([False, True])
    monkeypatch.setattr(Worker, "is_congested", lambda *_: next(answers, False))

    def run(session: Session):
        step(lambda: [session.emit("chat", it) for it in "abc"], name="answer")()

    first, last = drafts(start(run))
    assert (first["text"], "saved" in last, parts(start.session)[0]["text"]) == ("a", True, "abc")


def secret(session):
    session.emit("chat", {"key": pytest.importorskip("pydantic").SecretStr("hunter2")})


MISTAKES = {
    "more than 1 MiB of text": lambda it: [it.emit(name, "é" * (TEXT_BYTES_MAX // 4 + 1)) for name in "ab"],
    "exceeds 64 KiB": lambda it: it.emit("chat", ["x" * DATA_BYTES_MAX]),
    "more than 16 variables": lambda it: [it.emit(f"v{number}", "") for number in range(PARTS_MAX + 1)],
    "the name of a variable": lambda it: it.emit("", "hi"),
    "surrogate": lambda it: it.emit("chat", "\ud800"),
    "object": lambda it: it.emit("chat", object()),
    "is not a list": lambda it: (it.emit("chat", "hi"), it.put("chat", 1)),
    "only to its job's session": lambda _: Session(None, "other").emit("chat", "hi"),
    "SecretStr": secret,
}


@pytest.mark.parametrize("problem", MISTAKES)
def test_a_mistake_fails_the_step_without_retries(start, problem):
    if problem == "SecretStr":
        pytest.importorskip("pydantic")

    @step(retries=3)
    def answer(session):
        done.append("try")
        MISTAKES[problem](session)

    def run(session: Session):
        answer(session)

    job = start(run)
    start.client.run_jobs(advance_s=DAY)
    with pytest.raises(ToolError, match=problem) as raised:
        job.result()
    assert (done, start.session.names(), "hunter2" in str(raised.value)) == (["try"], [], False)


def test_a_step_that_catches_the_limit_keeps_its_text(start):
    @step
    def answer(session):
        session.emit("chat", "x" * TEXT_BYTES_MAX)
        with pytest.raises(Invalid):
            session.emit("chat", "y")

    def run(session: Session):
        answer(session)

    start(run).result()
    assert parts(start.session)[0]["text"] == "x" * TEXT_BYTES_MAX


def test_emit_is_refused_outside_a_running_step(start):
    def late(session: Session):
        step(lambda: done.append(contextvars.copy_context()), name="leak")()
        with pytest.raises(Refused, match="the step has ended"):
            done[0].run(session.emit, "chat", "late")

    start(late).result()
    with pytest.raises(Refused, match="only in a step of a @workflow"):
        start.session.emit("chat", "hi")
    assert start.session.names() == []

    def in_function(session: Session):
        session.emit("chat", "hi")

    with pytest.raises(Refused, match=r"function can't emit\s+hint: use append"):
        start(in_function).result()


def test_a_durable_job_fails_at_once_if_it_emits():
    @durable(retries=3)
    def turn(session: Session):
        tries.append(1)
        step(lambda: session.emit("chat", "hi"), name="answer")()

    tries = []
    adapter = types.ModuleType(__name__)
    adapter.turn = turn
    with testing.connect(adapter) as client:
        job = client.create_session("s").submit("turn")
        client.run_jobs(advance_s=DAY)
        with pytest.raises(ToolError, match="only in a step of a @workflow"):
            job.result()
    assert tries == [1]


@pytest.mark.parametrize("catches", [False, True])
def test_a_cancelled_step_saves_its_part_as_interrupted(start, catches):
    began = threading.Event()

    @step
    async def answer(session):
        session.emit("chat", "Hel")
        await session.put("written", True)
        began.set()
        with contextlib.suppress(asyncio.CancelledError if catches else ()):
            await asyncio.sleep(DAY)

    async def run(session: AsyncSession):
        task = asyncio.create_task(answer(session))
        await asyncio.to_thread(step(began.wait, name="wait"))
        task.cancel()
        await asyncio.wait([task])

    start(run).result()
    assert parts(start.session) == [{"step": "answer", "text": "Hel", "interrupted": True}]
    assert ("written" in start.session) == catches


def test_a_stop_marks_only_the_step_that_it_has_cut(start):
    cut = threading.Event()

    @step
    def polls(session):
        session.emit("chat", "Hel")
        start.session.job("job").stop()
        assert current_job().stopped
        cut.set()

    @step
    def finishes(session):
        cut.wait()
        session.emit("other", "whole")

    @step
    def cleans_up(session):
        session.emit("other", f"stopped: {current_job().stopped}")

    async def run(session: Session):
        await asyncio.gather(asyncio.to_thread(polls, session), asyncio.to_thread(finishes, session))
        cleans_up(session)

    start(run).result()
    assert parts(start.session) == [{"step": "polls", "text": "Hel", "interrupted": True}]
    assert [it.get("interrupted") for it in start.session["other"]] == [None, None]


@step
def speak(session, name):
    def tokens():
        yield from "Hel"
        threading.Event().wait()

    for token in until_stopped(tokens()):
        session.emit(name, token)
    session["ended"] = True


@step
async def speak_async(session, name):
    async def request():
        for token in "Hel":
            session.emit(name, token)
        await asyncio.Event().wait()

    await until_stopped(request())
    await session.put("ended", True)


@workflow
def talks(session: Session, name: str):
    speak(session, name)


@workflow
async def talks_async(session: AsyncSession, name: str):
    await speak_async(session, name)


@workflow
def counts(session: Session, tokens: int):
    step(lambda: [session.emit("chat", "word ") for _ in range(tokens)] and None, name="answer")()


@needs_nodes
def test_on_a_node_a_stop_interrupts_the_part_and_tokens_add_no_events():
    with running(1, sys.modules[__name__], 1, slots=4, concurrency="thread") as nodes:
        for tool, name in [(tool, name) for tool in ("talks", "talks_async") for name in ("chat", "number")]:
            session = nodes.client.create_session(f"{tool}-{name}")
            session["number"] = 1
            job = session.submit(tool, name=name)
            with job.stream() as stream:
                # The last tokens arrive, although none follows them.
                assert "Hel" in itertools.accumulate(item["text"] for item in stream)
            job.stop()
            # The part for `number` is rejected, but the step keeps its result and its other writes.
            assert (state_at_end(job), session["ended"]) == ("succeeded", True)
            saved = [(it["text"], it["interrupted"]) for it in session.get("chat", [])]
            assert saved == ([("Hel", True)] if name == "chat" else [])

        events = []
        for tokens in (2, 20_000):
            session = nodes.client.create_session(f"counts-{tokens}")
            session.submit("counts", tokens=tokens).result(60)
            assert parts(session) == [{"step": "answer", "text": "word " * tokens}]
            events.append([it.kind for it in nodes.client.log(session=session.id) if "Call" not in it.kind])
        assert events[0] == events[1]
