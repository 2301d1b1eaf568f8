"""Tools that tell the outside when they run, and that hang, crash or write too late."""

from __future__ import annotations

import contextvars
import os
import threading
from contextlib import suppress

from snakepit import CallOptions, Session, Transaction, durable, errors, tool
from snakepit._client._ops import tools as calls
from tests.jobs.outside import Outside


@tool
def echo(text: str = "") -> str:
    return text


@tool
def note(outside: str, text: str) -> str:
    Outside(outside).note(text)
    return text


@tool
def hold(outside: str, text: str) -> str:
    Outside(outside).hold(text)
    return text


@tool
async def block_loop(outside: str, text: str) -> str:
    Outside(outside).hold(text)
    return text


@tool(idempotent=True)
def mostly_quick(outside: str = "") -> None:
    if outside:
        Outside(outside).hold("slow")


@tool
def crash(outside: str) -> None:
    Outside(outside).note("crash")
    os._exit(1)


@tool
def fail() -> None:
    raise ValueError("as planned")


@tool
def large(outside: str, size: int) -> str:
    Outside(outside).note("large")
    return "x" * size


@tool
def count(session: Transaction, outside: str, text: str) -> None:
    session.append("counted", text)
    Outside(outside).hold(text)


@tool
def hold_then_write(session: Session, outside: str, text: str) -> None:
    Outside(outside).hold(text)
    session["written"] = text


@durable(serial=True)
def turn(session: Transaction, text: str, outside: str = "") -> None:
    session.append("turns", text)
    if outside:
        Outside(outside).hold(text)


@durable(serial=True)
def wait_for_next_turn(session: Session) -> None:
    session.submit("turn", job_name="next", text="next").result()


@tool
def save_and_submit(session: Transaction, outside: str, ending: str) -> None:
    session["saved"] = ending
    session.submit("read_saved", job_name=ending)
    if ending == "crash":
        crash(outside)
    if ending == "raise":
        fail()


@tool
def read_saved(session: Session) -> str:
    return str(session["saved"])


@tool
def states_of(session: Session, names: list[str]) -> list[str]:
    return [session.job(name).status().state for name in names]


@tool
def hold_then_submit(session: Transaction, outside: str, text: str) -> None:
    Outside(outside).hold(text)
    session.submit("note", job_name="next", outside=outside, text="next")


@tool(idempotent=True)
def stale_on(session: Session, node: int, outside: str) -> None:
    """On this node, it makes a nested call. Both write when the gate opens."""
    if int(os.environ["SNAKEPIT_NODE_ID"]) != node:
        session["winner"] = "fresh"
        return

    def call() -> None:
        arguments = {"outside": outside, "text": "nested"}
        with suppress(errors.SnakepitError):
            # Unlike a client of its own, this has the token of the attempt.
            session._sender.send(calls.call("write_late", arguments, session.id, CallOptions()))

    threading.Thread(target=contextvars.copy_context().run, args=[call], daemon=True).start()
    write_late(session, outside, "tool")


@tool
def write_late(session: Session, outside: str, text: str) -> None:
    world = Outside(outside)
    world.hold(f"held {text}")
    for write in (lambda: session.put("winner", text), lambda: session.submit("echo", job_name=text)):
        try:
            write()
        except errors.SnakepitError as error:
            world.note(f"tried {text}: {type(error).__name__}")
        else:
            world.note(f"tried {text}: written")
