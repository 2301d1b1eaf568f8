"""A shop whose providers fail on demand.

Each job's `shop` is a folder. A file `down-EFFECT` in it fails that effect, and `effects` lists all tries.
"""

import asyncio
from pathlib import Path

from snakepit import Session, connect, current_job, step, tool, workflow

DAY = 86_400


def effect(shop, what, item):
    is_down = Path(shop, f"down-{what}").exists()
    with Path(shop, "effects").open("a") as file:
        file.write(f"{what} {item} {'failed' if is_down else 'done'} {current_job().idempotency_key}\n")
    if is_down:
        raise ConnectionError(what)


@step
def charge(shop, order):
    effect(shop, "charge", order)


@step
def address(shop, order):
    effect(shop, "address", order)
    return "nowhere" if Path(shop, "bug").exists() else "home"


@step
def ship(shop, order):
    effect(shop, "ship", order)


@step(retries=5, retry_delay_s=DAY)
def ship_patiently(shop, order):
    effect(shop, "ship", order)


@step
async def send(shop, what, order):
    effect(shop, what, order)


@workflow
def simple(shop: str, order: str):
    charge(shop, order)
    ship(shop, order)


@workflow
def patient(shop: str, order: str):
    charge(shop, order)
    ship_patiently(shop, order)


@workflow
async def fan_out(shop: str, order: str):
    for outcome in await asyncio.gather(
        send(shop, "ship", order), send(shop, "charge", order), return_exceptions=True
    ):
        if outcome is not None:
            raise outcome


@step
async def deliver(shop, order):
    effect(shop, "ship", order)


@workflow
async def mixed_fan_out(shop: str, order: str):
    await asyncio.gather(deliver(shop, order), send(shop, "charge", order), return_exceptions=True)


@tool
def courier():
    raise ConnectionError


@workflow
def caller(session: Session, shop: str, order: str):
    charge(shop, order)
    with connect() as client:
        client.call("courier", session=session)


@workflow
def parent(session: Session, shop: str, order: str):
    charge(shop, order)
    children = [
        session.submit("simple", shop=shop, order=f"{order}.{n}", job_name=f"{order}.{n}") for n in (1, 2)
    ]
    return [child.result() for child in children]


@workflow
def follower(shop: str, order: str, leader: str):
    with connect() as client:
        client.job(leader).result()
    charge(shop, order)


@workflow
def with_status(session: Session, shop: str, order: str):
    charge(shop, order)
    try:
        ship(shop, order)
    except ConnectionError:
        session[order] = "delayed"
        raise
    session[order] = "shipped"


@workflow
def delivery(session: Session, shop: str, order: str):
    charge(shop, order)
    where = address(shop, order)
    try:
        session.wait_for("packed", timeout_s=DAY)
    except asyncio.CancelledError:
        session[order] = "stopped"
        raise
    return where


@workflow
def approval(session: Session, shop: str, order: str):
    where = address(shop, order)
    try:
        session.ask(where, by="staff", timeout_s=DAY)
    except asyncio.CancelledError:
        session.wait_for("returned", timeout_s=DAY)
        raise
    charge(shop, order)
    return where
