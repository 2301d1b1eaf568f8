"""Atomic tools in all forms that tools can have."""

from __future__ import annotations

import asyncio
import functools
import threading
from collections.abc import Callable
from fractions import Fraction
from typing import TYPE_CHECKING, Any, Optional

import snakepit
from snakepit import Adapter, Session, Transaction, errors, tool
from snakepit_bridge.base_adapter import BaseAdapter
from snakepit_bridge.base_adapter import tool as bridge_tool
from tests.support.decorated import by_place, observe, sync

if TYPE_CHECKING:
    from snakepit import AsyncTransaction

RAN: list[str] = []


@tool
def pay(session: Transaction, amount: int) -> int:
    if session["purse"] < amount:
        raise ValueError("not enough money")
    session["purse"] -= amount
    session.add("bank", amount)
    print("paid", amount)
    return int(session["purse"])


@tool
async def pay_async(session: AsyncTransaction, amount: int) -> int:
    purse = await session.get("purse")
    if purse < amount:
        raise ValueError("not enough money")
    session["purse"] = purse - amount
    session.add("bank", amount)
    print("paid", amount)
    return int(await session.get("purse"))


@tool
def pay_twice(session: Transaction, amount: int) -> int:
    """The other tool joins the transaction."""
    pay(session, amount)
    return pay(session, amount)


@tool
def pay_and_tell(session: Session, amount: int) -> str:
    """A plain tool."""
    left = session.transact(pay, amount)
    return f"{left} left"


@tool
def set_plainly(session: Session, name: str, value: Any) -> None:
    session[name] = value


@tool
def read_plainly(session: Session) -> Any:
    return session["purse"]


@tool
def read(session: Transaction) -> Any:
    return session["purse"]


@tool
def ran() -> list[str]:
    return RAN


@tool
def change(session: Transaction) -> None:
    RAN.append("change")
    session["x"] = 1


@tool
async def change_slowly(session: AsyncTransaction) -> None:
    session["x"] = 1
    await asyncio.sleep(600)


@tool
def leave_thread(session: Transaction) -> None:
    """The thread changes the session after the call."""
    session["x"] = 1

    def work() -> None:
        ENDED.wait(60)
        try:
            session["y"] = 1
        except errors.Refused as error:
            RAN.append(str(error))
        WRITTEN.set()

    threading.Thread(target=work).start()


ENDED, WRITTEN = threading.Event(), threading.Event()


@tool
def end_thread() -> list[str]:
    ENDED.set()
    WRITTEN.wait(60)
    return RAN


@tool
def wrong_value(session: Transaction) -> None:
    session["x"] = object()


@tool
def wrong_amount(session: Transaction) -> None:
    session.add("x", Fraction(1, 3))  # type: ignore[arg-type]


@tool
def large(session: Transaction, size: int) -> str:
    session["x"] = "x" * size
    return "y" * size


# --- other forms; each sets x to 3 ---


@tool
def optional(x: int, ctx: Optional[Transaction] = None) -> None:  # noqa: UP045
    assert ctx is not None
    ctx["x"] = x


@tool
@observe
def observed(session: snakepit.Transaction, x: int) -> None:
    session["x"] = x


@tool
@by_place
def placed(session: Transaction, x: int) -> None:
    session["x"] = x


@tool
@sync
async def runs_itself(session: AsyncTransaction, x: int) -> None:
    session["x"] = await session.get("x", x)


@tool
async def blocks(session: Transaction, x: int) -> None:
    session["x"] = session.get("x", x)


def _put(session: Transaction, x: int, y: int) -> None:
    session["x"] = x + y


class Put:
    def __call__(self, session: Transaction, x: int) -> None:
        session["x"] = x

    def method(self, session: Transaction, x: int) -> None:
        session["x"] = x


partial: Callable[..., None] = tool(functools.partial(_put, y=0))
instance = tool(Put())
method = tool(Put().method)


class Methods(Adapter):
    @tool
    def of_instance(self, session: Transaction, x: int) -> None:
        session["x"] = x

    @tool
    @staticmethod
    def static(session: Transaction, x: int) -> None:
        session["x"] = x

    @classmethod
    @tool
    async def of_class(cls, session: AsyncTransaction, x: int) -> None:
        session["x"] = x


class Bridge(BaseAdapter):
    """In the style of Snakepit for Elixir."""

    @bridge_tool(description="Set x")
    def of_bridge(self, session: Transaction, x: int) -> None:
        session["x"] = x


class Faster(Adapter):
    """`self.session` writes at once, like another caller who is faster than the transaction."""

    set_plainly = staticmethod(set_plainly)

    @tool
    def hide_conflict(self, session: Transaction) -> str:
        self.session["purse"] = session["purse"] + 1
        try:
            return str(session.get("other"))
        except errors.Conflict:
            return "hidden"

    @tool
    def fail_after_conflict(self, session: Transaction) -> None:
        self.session["purse"] = session["purse"] + 1
        session.get("other")
