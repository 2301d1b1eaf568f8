"""Callers share a session while nodes freeze and die. What they see is strictly serializable.

SNAKEPIT_ROUNDS sets how often a node is frozen and one is killed. SNAKEPIT_SEED repeats the random choices.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Iterator
from functools import partial
from typing import Any

import snakepit
from snakepit import CallOptions, LocalCluster, errors
from tests.cluster import accounts, booking, serializable
from tests.cluster.serializable import Operation
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import WAIT_S

ROUNDS = int(os.environ.get("SNAKEPIT_ROUNDS", "1"))
SESSION = "theatre"
CALLERS = 6
KINDS = ("book", "book_tool", "leave", "pay", "earn", "say", "reply", "audit", "look")
# A caller repeats a call with a key on the next node, if it has no answer after this time.
PATIENCE_S = 0.3
CHAINED_CALLERS = 18
LINKS = "snakepit_tool_links_total"


class UnevenLink:
    """Delays some requests, so that other callers can change the session between two reads at once."""

    def __init__(self, inner: Any, chance: random.Random) -> None:
        self.inner, self.chance = inner, chance

    async def unary(self, method: Any, request: Any, **options: Any) -> Any:
        await asyncio.sleep(self.chance.choice([0, 0, 0.04]))
        return await self.inner.unary(method, request, **options)


class Callers:
    """Runs operations through all nodes, and records them."""

    def __init__(self, cluster: LocalCluster, stack: contextlib.AsyncExitStack, seed: int) -> None:
        endpoints = cluster.endpoints
        orders = [endpoints[n:] + endpoints[:n] for n in range(len(endpoints))]
        self.clients = [snakepit.connect_async(order, timeout_s=WAIT_S) for order in orders]
        self.blocking = stack.enter_context(cluster.connect(timeout_s=WAIT_S, spread=True))
        for client in self.clients:
            stack.push_async_callback(client.close)
        self.random = random.Random(seed)
        self.operations: list[Operation] = []
        self.calls: list[asyncio.Task[None]] = []
        self.numbers = itertools.count()
        self.is_running = True

    async def run(self, node: int) -> None:
        while self.is_running:
            kind = self.random.choice(KINDS)
            tag = f"{kind}-{next(self.numbers)}"
            model = getattr(booking, f"{kind.removesuffix('_tool')}_model")
            operation = Operation(tag, partial(model, tag=tag), time.monotonic())
            self.operations.append(operation)
            if kind in ("pay", "book_tool"):
                await self.call_twice(operation, node, kind.removesuffix("_tool"))
            else:
                await self.record(operation, self.begin(kind, tag, node), is_only_request=True)

    def begin(self, kind: str, tag: str, node: int) -> Awaitable[Any]:
        function = getattr(booking, kind)
        if kind == "leave":
            blocking = self.blocking.session(SESSION).with_options(principal=tag)
            return asyncio.to_thread(blocking.transact, function, tag)
        link: Any = UnevenLink(self.clients[node]._sender.transport, self.random)
        session = snakepit.AsyncSession(link, SESSION).with_options(principal=tag)
        return (
            session.transact(function, tag) if kind in ("book", "reply", "audit") else function(session, tag)
        )

    async def call_twice(self, operation: Operation, node: int, tool: str) -> None:
        async def call(client: snakepit.AsyncClient) -> Any:
            options = CallOptions(idempotency_key=operation.id, principal=operation.id)
            try:
                return (await client.call(tool, SESSION, options=options, tag=operation.id)).value
            except errors.ToolError as error:
                if error.tool_message != booking.NO_MONEY:
                    raise
                return booking.NO_MONEY

        def start(number: int) -> asyncio.Task[None]:
            client = self.clients[number % len(self.clients)]
            self.calls.append(
                asyncio.create_task(self.record(operation, call(client), is_only_request=False))
            )
            return self.calls[-1]

        await asyncio.wait([start(node)], timeout=PATIENCE_S)
        await start(node + 1)

    async def record(self, operation: Operation, answer: Awaitable[Any], *, is_only_request: bool) -> None:
        try:
            operation.answers.append(await answer)
        except (errors.Conflict, errors.Unavailable, errors.Unknown, errors.Exhausted) as error:
            if is_only_request and not error.maybe_done:
                operation.outcome = "failed"
        else:
            operation.outcome, operation.ended = "answered", min(operation.ended, time.monotonic())

    async def progress(self, count: int) -> None:
        """Wait until this many new operations have an answer."""
        first = len(self.operations)
        async with asyncio.timeout(2 * WAIT_S):
            while sum(operation.outcome == "answered" for operation in self.operations[first:]) < count:  # noqa: ASYNC110
                await asyncio.sleep(0.02)


async def cause_faults(cluster: LocalCluster, callers: Callers) -> None:
    for number in range(ROUNDS):
        await callers.progress(40)
        # In turn, the leader freezes and another node dies, or the reverse.
        leader = await asyncio.to_thread(cluster.leader)
        frozen = leader if number % 2 == 0 else leader % 3 + 1
        pid = cluster.pids[frozen - 1]
        os.kill(pid, signal.SIGSTOP)
        try:
            await callers.progress(20)
        finally:
            os.kill(pid, signal.SIGCONT)
        await callers.progress(30)
        leader = await asyncio.to_thread(cluster.leader)
        killed = leader if number % 2 == 1 else leader % 3 + 1
        await asyncio.to_thread(cluster.kill, killed)
        await callers.progress(30)
        await asyncio.to_thread(cluster.start, killed)
    await callers.progress(20)


async def record_history(cluster: LocalCluster, seed: int) -> list[Operation]:
    async with contextlib.AsyncExitStack() as stack:
        callers = Callers(cluster, stack, seed)
        async with asyncio.TaskGroup() as tasks:
            for number in range(CALLERS):
                tasks.create_task(callers.run(number % 3))
            await cause_faults(cluster, callers)
            callers.is_running = False
        await asyncio.gather(*callers.calls)
        return callers.operations


def new_seed() -> int:
    seed = int(os.environ.get("SNAKEPIT_SEED", random.randrange(2**32)))
    print(f"SNAKEPIT_SEED={seed}")
    return seed


@needs_nodes
def test_histories_are_strictly_serializable() -> None:
    seed = new_seed()
    environment = {"SNAKEPIT_LIMITS__VALUE_BYTES_MAX": "1024"}
    with (
        local_cluster(
            3, adapter=booking, workers=1, quick_elections=True, environment=environment
        ) as cluster,
        cluster.connect() as client,
    ):
        session = client.create_session(SESSION)
        operations = asyncio.run(record_history(cluster, seed))
        # After a read, the node has all earlier events.
        session.get("purse")
        commits = serializable.commits_of(client.log(session=SESSION))
    print(Counter((operation.id.split("-")[0], operation.outcome) for operation in operations), len(commits))
    serializable.check(operations, commits)
    assert {each.id.split("-")[0] for each in operations if each.outcome == "answered"} == set(KINDS)
    assert any(len(commit.after.get("chat", ())) == booking.CHAT_ITEMS_MAX for commit in commits)


class ChainedCallers(Callers):
    """Call one quick tool, so that its calls form chains. A few changes come from outside these."""

    async def run(self, node: int) -> None:
        pending: set[asyncio.Task[None]] = set()
        while self.is_running:
            kind = self.random.choices(list(accounts.KINDS), list(accounts.KINDS.values()))[0]
            tag = f"{kind}-{next(self.numbers)}"
            operation = Operation(tag, partial(accounts.model, tag=tag), time.monotonic())
            self.operations.append(operation)
            has_key = kind != "gift" and self.random.random() < 0.2
            for number in range(2 if has_key else 1):
                answer = self.send(self.clients[(node + number) % 3], tag, tag if has_key else "")
                call = asyncio.create_task(self.record(operation, answer, is_only_request=not has_key))
                self.calls.append(call)
                # A caller leaves a few calls behind, or a frozen process would soon hold all callers.
                await asyncio.wait([call], timeout=PATIENCE_S)
                if len(pending := {each for each in (*pending, call) if not each.done()}) > 2:
                    await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)

    async def send(self, client: snakepit.AsyncClient, tag: str, key: str) -> Any:
        if tag.startswith("gift"):
            return await client.session(SESSION).with_options(principal=tag).add("gifts", 1)
        options = CallOptions(idempotency_key=key, principal=tag)
        try:
            return (await client.call("bank", SESSION, options=options, tag=tag)).value
        except errors.ToolError as error:
            if error.type in ("Unknown", "Unavailable"):
                # The tool has asked a node that was frozen, or that had no leader.
                raise errors.Unknown(error.tool_message) from error
            if not error.tool_message.startswith(accounts.REFUSED):
                raise
            return error.tool_message

    async def wait_for_chains(self, cluster: LocalCluster) -> None:
        first = await asyncio.to_thread(metric, cluster, LINKS)
        async with asyncio.timeout(WAIT_S):
            while await asyncio.to_thread(metric, cluster, LINKS) < first + 20:
                await self.progress(20)


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        # A node replaces a worker that is silent for long.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


async def break_chains(cluster: LocalCluster, callers: ChainedCallers) -> None:
    async def worker() -> int:
        workers = await asyncio.to_thread(callers.blocking.workers)
        return callers.random.choice([each.pid for each in workers if each.state in ("ready", "busy")])

    async def node(is_leader: bool) -> int:
        leader = await asyncio.to_thread(cluster.leader)
        return leader if is_leader else leader % 3 + 1

    for number in range(ROUNDS):
        await callers.wait_for_chains(cluster)
        with frozen(await worker()):
            await callers.progress(40)
        await callers.wait_for_chains(cluster)
        os.kill(await worker(), signal.SIGKILL)
        await callers.wait_for_chains(cluster)
        # In turn, another node freezes and the leader dies, or the reverse.
        with frozen(cluster.pids[await node(number % 2 == 1) - 1]):
            await callers.progress(40)
        await callers.wait_for_chains(cluster)
        killed = await node(number % 2 == 0)
        await asyncio.to_thread(cluster.kill, killed)
        await callers.progress(40)
        await asyncio.to_thread(cluster.start, killed)
    await callers.wait_for_chains(cluster)
    with frozen(cluster.pids[await node(True) - 1]):
        await callers.progress(40)
    await callers.wait_for_chains(cluster)


async def record_chains(cluster: LocalCluster, seed: int) -> list[Operation]:
    async with contextlib.AsyncExitStack() as stack:
        callers = ChainedCallers(cluster, stack, seed)
        async with asyncio.TaskGroup() as tasks:
            for number in range(CHAINED_CALLERS):
                tasks.create_task(callers.run(number % 3))
            await break_chains(cluster, callers)
            callers.is_running = False
        await asyncio.gather(*callers.calls)
        return callers.operations


@needs_nodes
def test_chains_are_strictly_serializable() -> None:
    seed = new_seed()
    with (
        local_cluster(3, adapter=accounts, workers=1, quick_elections=True) as cluster,
        cluster.connect() as client,
    ):
        session = client.create_session(SESSION)
        operations = asyncio.run(record_chains(cluster, seed))
        # After a read, the node has all earlier events.
        session.get("left")
        commits = serializable.commits_of(client.log(session=SESSION))
    print(Counter((operation.id.split("-")[0], operation.outcome) for operation in operations), len(commits))
    serializable.check(operations, commits)
    assert {each.id.split("-")[0] for each in operations if each.outcome == "answered"} == set(accounts.KINDS)
    assert all(commit.after.get("left", 0) + commit.after.get("right", 0) == 0 for commit in commits)
