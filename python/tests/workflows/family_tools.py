"""Families of workflows, with the ledger of `shop_tools`. A program is a tree of `[kind, *branches]`.

A node's path names its effects and its job. `undo` compensates everything under a path.
"""

import asyncio
import contextlib
import sys
from pathlib import Path

from snakepit import JobOptions, Session, connect, current_job, durable, sleep, step, workflow
from snakepit.errors import ToolError
from tests.workflows.shop_tools import DAY, charge, effect, ship

HANDLERS = ["fallback", "saga", "finally", "status"]
CHILDREN = ["child", "child", "remote", "detached"]
PAIRS = ["seq", "seq", "fan_out", "join"]


def generate(dice, kinds, depth=3):
    if depth == 0:
        return [dice.choice(["charge", "ship", "ship", "mail"])]
    kind = dice.choice(kinds)
    return [kind, *(generate(dice, kinds, depth - 1) for _ in range(2 if kind in PAIRS else 1))]


@step
def mail(shop, order):
    effect(shop, "mail", order)


@step
def undo(shop, order):
    effect(shop, "undo", order)


@workflow
def family(session: Session, shop: str, order: str, program: list):
    run(session, shop, order, program)


def run(session, shop, path, program):
    kind, *branches = program
    parts = {f"{path}.{index}": branch for index, branch in enumerate(branches)}

    def run_parts():
        for part in parts.items():
            run(session, shop, *part)

    if kind in (*CHILDREN, "fan_out", "join", "inspect", "cancel", "assume"):
        run_children(session, shop, kind, parts)
    elif kind in HANDLERS:
        handle(session, shop, path, kind, run_parts)
    else:
        actions = {
            "seq": run_parts,
            "charge": lambda: charge(shop, path),
            "ship": lambda: ship(shop, path),
            "mail": lambda: mail(shop, path),
            "credit": lambda: session.put("balance", session.get("balance", 0) + 1),
            "sleep": lambda: sleep(DAY),
            "signal": lambda: session.wait_for("packed", timeout_s=DAY),
            "restart": lambda: current_job().restart(shop=shop, order=path, program=["sleep"]),
        }
        actions[kind]()


def run_children(session, shop, kind, parts):
    with connect() as client:
        target = Path(shop, "other-session").read_text() if kind == "remote" else session.id
        children = [
            client.submit("family", target, job_name=path, shop=shop, order=path, program=program)
            for path, program in parts.items()
        ]
        if kind in ("join", "inspect"):
            session.wait_for(children, timeout_s=DAY)
        if kind == "assume":
            sleep(0.01)
        if kind in ("inspect", "assume"):
            undo(shop, children[0].name)
        if kind == "cancel":
            children[0].cancel()
        elif kind not in ("detached", "assume"):
            for child in children:
                child.result()


def handle(session, shop, path, kind, run_parts):
    try:
        run_parts()
    except (ConnectionError, ToolError):
        if kind == "status":
            session["status"] = "delayed"
        elif kind != "finally":
            undo(shop, path)
        if kind != "fallback":
            raise
    finally:
        if kind == "finally":
            (undo if sys.exception() else charge)(shop, path)


@durable
def launcher(session: Session, shop: str, order: str):
    session.submit("family", job_name=f"{order}.0", shop=shop, order=order, program=["ship"])


@workflow(serial=True)
def in_order(session: Session, shop: str, order: str, program: list):
    run(session, shop, order, program)


@durable
def pay_both(shop: str, order: str):
    effect(shop, "charge", order)
    effect(shop, "ship", order)


@workflow
def payroll(session: Session, shop: str, order: str):
    children = [
        session.submit(
            "family", job_name=f"{order}.safe", shop=shop, order=f"{order}.safe", program=["ship"]
        ),
        session.submit("pay_both", job_name=f"{order}.plain", shop=shop, order=f"{order}.plain"),
    ]
    session.wait_for(children, timeout_s=DAY)
    for child in reversed(children):
        child.result()


@workflow
def postponing(session: Session, shop: str, order: str):
    path = f"{order}.0"
    session.submit("family", job_name=path, delay_s=DAY, shop=shop, order=path, program=["ship"]).result()


@workflow
def supervisor(session: Session, shop: str, order: str):
    session.job("a").retry().result()


@step
async def hang(shop, order):
    if Path(shop, "slow").exists():  # noqa: ASYNC240
        await asyncio.Event().wait()
    effect(shop, "ship", order)


@workflow
async def impatient(shop: str, order: str):
    charge(shop, order)
    async with asyncio.timeout(2):
        await hang(shop, order)


@workflow
async def wrapping(shop: str, order: str):
    with contextlib.suppress(ConnectionError):
        mail(shop, order)
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(hang(shop, order))
    except ExceptionGroup as error:
        raise RuntimeError from error
    raise ConnectionError


@workflow
def on_behalf(session: Session, shop: str, order: str):
    options = JobOptions(job_name="bill", principal="acme")
    session.submit("family", options=options, shop=shop, order=order, program=["charge"])
