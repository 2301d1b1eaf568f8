"""Runs the programs of `test_without_archive`: lists of operations, whose results they return."""

import asyncio
from pathlib import Path
from typing import Any

import snakepit
from snakepit import AsyncSession, Session, durable, step, workflow

DAY_S = 86_400


@durable
def child(number: int) -> int:
    return number


@workflow
def needs_a_file(file: str) -> str:
    return read(file)


@step(retries=0)
def read(file: str) -> str:
    return Path(file).read_text()


@step
def effect(file: str, number: int) -> int:
    with open(file, "a") as notes:
        notes.write(f"{number} ")
    return number


@step
async def slow_effect(file: str) -> None:
    await asyncio.to_thread(Path(file).touch, exist_ok=False)
    await asyncio.sleep(1)


def perform(session: Session, kind: str, number: int, file: str) -> Any:
    match kind:
        case "step":
            return effect(file, number)
        case "child":
            return session.job(f"child-{number}").result()
        case "dependency" | "stranger":
            return session.job(f"{kind}-{number}").result()
        case "remote":
            return snakepit.connect().session("other").job(f"{Path(file).name}-{number}").result()
        case "history":
            return [version.value for version in session.history(f"v{number}")].pop()
        case "ask":
            return session.ask(number, by="staff-*", timeout_s=DAY_S).value
        case _:
            return session.wait_for(
                "inbox" if kind == "inbox" else f"v{number}", by="staff-*", timeout_s=DAY_S
            )


def run(session: Session, program: list[str], file: str, *, is_workflow: bool = False) -> list[Any]:
    def put(number: int) -> None:
        session.put("reached", number)

    reach = put if is_workflow else step(put)
    for number, kind in enumerate(program):
        if kind == "child":
            session.submit("child", number=number, job_name=f"child-{number}")
    results = []
    for number, kind in enumerate(program):
        reach(number)
        try:
            results.append(perform(session, kind, number, file))
        except Exception as error:
            effect(file, -1)
            results.append(repr(error))
    return results


@workflow
def as_workflow(session: Session, program: list[str], file: str) -> list[Any]:
    return run(session, program, file, is_workflow=True)


@durable(idempotent=True)
def as_job(session: Session, program: list[str], file: str) -> list[Any]:
    return run(session, program, file)


@durable
def as_unrepeatable_job(session: Session, program: list[str], file: str) -> list[Any]:
    return run(session, program, file)


@workflow
async def beside_a_step(session: AsyncSession, file: str) -> Any:
    await session.wait_for("go", timeout_s=DAY_S)
    running = asyncio.ensure_future(slow_effect(file))
    await asyncio.sleep(0.3)
    signal = asyncio.ensure_future(session.wait_for("early", timeout_s=DAY_S))
    rival = asyncio.ensure_future(slow_effect(f"{file}-rival"))
    await asyncio.wait([signal, rival], return_when=asyncio.FIRST_COMPLETED)
    rival.cancel()
    await running
    return await signal


@workflow
def scheduled(session: Session) -> None:
    session.put("started", True)
    session.append("received", session.wait_for("paid", timeout_s=DAY_S))
