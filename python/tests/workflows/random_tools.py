"""Runs random programs as real workflows. Each job notes its calls and effects in a file, for the oracle."""

import asyncio
import contextvars
import inspect
import json
import os
import random
import time
from pathlib import Path
from types import SimpleNamespace

import snakepit
from snakepit import AsyncSession, RetryLater, Session, current_job, durable, step, workflow
from snakepit._running import current, workflow_body, workflow_step
from snakepit.worker._workflows import _journal
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._outcomes import exception_of
from tests.workflows import programs

CALL = contextvars.ContextVar("call")
# By the id of the job.
FOLDERS = {}


def note(kind, **fields):
    line = json.dumps({"type": kind, "attempt": current.get().call.call_id, **fields})
    with open(Path(FOLDERS[current_job().id], "notes"), "ab", buffering=0) as file:
        file.write(f"{line}\n".encode())


def initialize():
    """Note which call each entry stands for. The log doesn't show that in a sealed session."""
    issue, encode = Engine.issue, _journal._encode
    calls = {}

    def noting_issue(engine, operation):
        call = (
            ["sleep", programs.without_jitter(operation.timeout_ms)]
            if operation.kind == "timer"
            else CALL.get()
        )
        calls[operation] = call
        issue(engine, operation)

    def noting_encode(entry, operation, sources):
        fields = {}
        if operation is not None and not entry.start:
            call = calls.pop(operation) if entry.phase == "start" else calls[operation]
            fields = {"entry_key": entry.key, "call": call}
            if call == ["transact"] and entry.outcome.status == "raised":
                fields["read"] = exception_of(entry.outcome.value).code
        if entry.phase != "restart":
            note("entry", number=entry.number, at=entry.time_ms, resumed=entry.resumed_ms, **fields)
        return encode(entry, operation, sources)

    Engine.issue = noting_issue
    _journal._encode = noting_encode


def call_service(call):
    verdict = random.choice(["ok"] * 6 + ["fails"] * 3 + ["later"])
    value = random.randrange(10**6)
    key = current_job().idempotency_key
    note(
        "effect",
        entry_key=workflow_step.get()._key.partition("/")[0],
        call=call,
        key=key,
        verdict=verdict,
        value=value,
    )
    if random.random() < 0.02:
        os._exit(1)
    if verdict != "ok":
        raise RetryLater(0.4) if verdict == "later" else programs.Declined(code=value)
    return value


def service(call, _prompt):
    if programs.writes_in_step(call):
        current.get().session.add("x")
    time.sleep(random.choice((0, 0.1)))
    return call_service(call)


async def service_async(session, call):
    if programs.writes_in_step(call):
        await session.add("x")
    await asyncio.sleep(random.choice((0, 0.1, 0.6)))
    return call_service(call)


async def move_async(transaction):
    variables = {"x": await transaction.get("x", 0)}
    result = programs.move(variables)
    transaction["y"] = variables["y"]
    transaction["x"] = variables["x"]
    return result


@durable(idempotent=True, retries=20)
def child(tag: str) -> str:
    time.sleep(random.choice((0, 0.2)))
    return tag


async def run_program(session, folder, seen, rounds):
    FOLDERS[current_job().id] = folder
    # The test changes this file to simulate a deploy.
    program = json.loads(Path(folder, "program").read_text())  # noqa: ASYNC240
    note("program", program=program, resumed=workflow_body.get()._engine.remainder.resumed_ms)
    is_async = isinstance(session, AsyncSession)
    client = snakepit.connect_async() if is_async else snakepit.connect()
    children = {}

    def run_step(call):
        options = {"retries": programs.retries_of(call), "retry_delay_s": 0.05}
        if is_async and call[0] == "step":
            return step(service_async, **options)(session, call)
        return step(service, ignore=["_prompt"], timeout_s=600 if call[1] % 4 < 2 else None, **options)(
            call, random.random()
        )

    async def perform(call):
        CALL.set(call)
        kind, *arguments = call
        functions = {
            "get": lambda: session.get("y", 0),
            "set": session.put,
            "add": session.add,
            "transact": lambda: session.transact(move_async if is_async else programs.move),
            "signal": lambda name: session.wait_for(name, timeout_s=3600),
            "ask": lambda tag: session.ask(tag, by="staff-*", timeout_s=3600),
            "sleep": lambda ms: (asyncio if is_async else snakepit).sleep(ms / 1000),
            "child": lambda tag: session.submit("child", tag=tag),
            "remote": lambda tag: client.session(f"{session.id}-other").submit("child", tag=tag),
            "result": lambda tag: children[tag].result(),
        }
        value = functions[kind](*arguments) if kind in functions else run_step(call)
        if inspect.isawaitable(value):
            value = await value
        if kind == "child":
            children[call[1]] = value
        if kind in ("child", "remote", "set"):
            return None
        return value.value if kind == "ask" else value

    host = SimpleNamespace(
        now_ms=lambda: round(snakepit.now().timestamp() * 1000),
        changed=lambda: snakepit.changed("it"),
        jitter_ms=lambda: 0 if is_async else random.randrange(programs.TICK_MS),
    )
    seen = await programs.Interpreter(perform, host, seen).result_of(program)
    return current_job().restart(folder=folder, seen=seen, rounds=rounds - 1) if rounds > 1 else seen


# `retries` raises the number of crashes in a row that a job survives.
@workflow(retries=20)
def sync_program(session: Session, folder: str, seen: list, rounds: int):
    return programs.run_without_loop(run_program(session, folder, seen, rounds))


@workflow(retries=20)
async def async_program(session: AsyncSession, folder: str, seen: list, rounds: int):
    return await run_program(session, folder, seen, rounds)
