"""The tools of the tests' project. Each writes its outside effects to the file in LEDGER."""

import asyncio
import multiprocessing
import os
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import snakepit
from snakepit import AsyncSession, Session, Transaction, durable, step, tool, workflow
from snakepit.integrations._fenced import fence

POOLS: list[ProcessPoolExecutor] = []


def record(event: str, name: str) -> None:
    with Path(os.environ["LEDGER"]).open("a") as ledger:
        ledger.write(f"{time.monotonic()} {os.getpid()} {event} {name}\n")


@durable
def work(name: str, seconds: float = 0) -> int:
    record("begin", name)
    time.sleep(seconds)
    record("end", name)
    return os.getpid()


@durable(serial=True)
def in_turn(name: str, seconds: float = 0) -> int:
    return work(name, seconds)


@tool
def hold(name: str, gate: str) -> int:  # NEW: def hold(name: str, gate: str, label: str = "") -> int:
    record("begin", name)
    while not os.path.exists(gate):
        time.sleep(0.02)
    record("end", name)
    return os.getpid()


@tool
def pid() -> int:
    return os.getpid()


@tool
def add(session: Transaction, amount: int) -> int:
    session["total"] = total = session.get("total", 0) + amount
    return total


@tool
def write(session: Session, value: int) -> int:
    session["x"] = value
    return session["x"]


@tool
def count(
    session: Session,
    to: int,  # NEW: to: int, label: str = "",
) -> Iterator[int]:
    for number in range(to):
        session["counted"] = number
        yield number


@tool
def nightly() -> None:
    record("end", "nightly")


@dataclass
class User:
    name: str


@dataclass
class StoredUser(User):
    password_hash: str


@tool
def describe() -> User:
    print("the key is", os.environ["SHOP_KEY"])
    return StoredUser(name=f"{os.environ['GREETING']} {hash('seed')}", password_hash="x")


@tool
def fork() -> int:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
    child.start()
    time.sleep(0.2)
    child.terminate()
    child.join()
    return child.exitcode


@tool
def keep_pool() -> int:
    POOLS.append(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
    return POOLS[-1].submit(os.getpid).result()


@durable
def mail(to: str) -> str:  # NEW: def mail(to: str, lang: str = "en") -> str:
    return to


@tool
def only_old() -> None:  # NEW: def only_new() -> None:
    pass


@durable  # NEW: @durable(retries=2, retry_delay_s=0.01)
def charge(name: str) -> None:
    record("pay", name)
    raise ValueError("declined")


@durable(rate="5/s")
def paced(size: int = 0) -> int:  # NEW: def paced(size: str = "", lang: str = "en") -> int:
    return os.getpid()


@durable(rate="6000/m")  # NEW: @durable(rate="1/s")
def slowed() -> float:
    return time.time()


@tool
def crash(seconds: float) -> None:
    time.sleep(seconds)
    os._exit(3)


@tool
async def block_loop(gate: str) -> int:
    return hold("blocker", gate)


@tool
async def async_pid() -> int:
    return os.getpid()


@step
async def note(name: str, text: str) -> None:
    record(text, name)


@workflow
async def order(session: AsyncSession, name: str) -> str:
    await asyncio.sleep(0)  # NEW: if snakepit.changed("thanks"): await note(name, "thanks")
    await note(name, "pay")
    await session.wait_for("go", timeout_s=3600)
    await asyncio.sleep(0.1)
    await note(name, "ship")
    return name


@durable
def reach(other: str) -> object:
    """Uses another session, as the integrations of agent frameworks do."""
    with snakepit.connect() as client:
        fence(client._sender, "")
        return Session(client._sender.transport, other)["x"]
