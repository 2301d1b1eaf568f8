"""Tools for tests of durable calls. `charge` is durable only if the variable DURABLE is set."""

from __future__ import annotations

import os
import time
from pathlib import Path

from snakepit import CallOptions, Session, durable, tool
from snakepit._client._ops import tools as calls


@durable
def echo(text: str) -> str:
    return text


@durable
def shout(text: str) -> str:
    return text.upper()


def _charge(session: Session) -> int:
    return int(session.add("charges"))


charge = (durable if os.environ.get("DURABLE") else tool)(name="charge")(_charge)


@tool(idempotent=True)
def inner(session: Session, gate: str) -> str:
    session["began"] = True
    while not Path(gate).exists():
        time.sleep(0.01)
    session["written"] = True
    return "done"


@tool
def outer(session: Session, gate: str) -> str:
    # Unlike a client of its own, this has the token of the attempt.
    call = calls.call("inner", {"gate": gate}, session.id, CallOptions(idempotency_key="step"))
    return str(session._sender.send(call).value)
