"""The model and the main loop of the drivers of `scripts/bench chat`. It needs only the standard library."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import secrets
import statistics
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, TypeVar, cast

from bench_lib.programs import steps
from bench_lib.programs.driver import SteadyWindow, Window, quantile_us

T = TypeVar("T")
MODEL_S = 0.2
TOKENS = 50
MESSAGE_CHARS = 500
# The operations that stream from a workflow, through drafts.
DRAFT_OPS = ("drafts", "idle-drafts")
# These pause before each turn, so that the previous one has ended on every node.
IDLE_OPS = ("idle-stream", "idle-drafts")
IDLE_S = 0.05
# An agent's turn as a job and as a workflow.
AGENT_OPS = ("agent", "agent-drafts")
# The number of messages with which the sessions of an operation begin.
HISTORIES = dict.fromkeys(("stream", "drafts", *IDLE_OPS), 20) | dict.fromkeys(AGENT_OPS, 40)
# The time for each token, for the operations that stream.
TOKEN_S = dict.fromkeys(HISTORIES, MODEL_S / TOKENS) | {"paced": 0.02}
# The operations that run a job of durable steps. The steps pass on a short text, or a model of `orders`.
STEP_OPS = ("workflow", "async", "model", "async_model", "durable")
STEPS = 10
STEP_CHARS = 16
# Stands for the session of a job that has none.
NO_SESSION = "none"
# Sessions that are filled at the same time.
BATCH = 100


def message(role: str, content: str = "") -> dict[str, str]:
    """Return a message. By default its text is new, so that no system can compress it."""
    return {"role": role, "content": content or secrets.token_urlsafe(MESSAGE_CHARS * 3 // 4)}


async def model(messages: Sequence[Mapping[str, str]], op: str) -> AsyncIterator[str]:
    """Yield the tokens of an answer, which is the last message backwards."""
    text, size = messages[-1]["content"][::-1], MESSAGE_CHARS // TOKENS
    for number in range(TOKENS):
        await asyncio.sleep(TOKEN_S[op])
        yield text[number * size :][:size]


def digest(text: str) -> str:
    """Do the work of one durable step. Each gets the previous result, so the last one depends on all."""
    return base64.b64encode(hashlib.shake_128(text.encode()).digest(STEP_CHARS * 3 // 4)).decode()


def chain(step: Callable[[T], T], value: T) -> T:
    """Pass a value through all steps of a job."""
    for _ in range(STEPS):
        value = step(value)
    return value


class Chats:
    """The client of a system, for one operation. It is a `steps.Service`."""

    def __init__(self, op: str) -> None:
        self.op = op
        # Whether each step adds a turn. Otherwise, it adds one to `count`.
        self.appends = op in TOKEN_S
        # An agent also stores its tool calls and their results.
        self.turn_messages = 4 if op in AGENT_OPS else 2
        # How long each turn of `IDLE_OPS` has waited for its first token.
        self.first_tokens_s: list[float] = []
        # In how many pieces each answer has arrived.
        self.pieces: list[int] = []

    async def open(self, session: str) -> None:
        """Open what a chat keeps between its turns, unless it is open."""

    async def close(self) -> None:
        """Release what the turns of a measurement have opened."""

    async def create(self, session: str) -> None:
        """Create an empty session."""
        raise NotImplementedError

    async def append(self, session: str) -> None:
        """Add the messages of a turn."""
        raise NotImplementedError

    async def add_history(self, session: str) -> None:
        """Fill a chat turn by turn, so that its messages are stored like real ones."""
        for _ in range(HISTORIES.get(self.op, 0) // self.turn_messages):
            await self.append(session)

    async def count(self, session: str) -> int:
        """Return the number of steps that the session has stored."""
        raise NotImplementedError

    async def call(self, session: str, text: str) -> object:
        """Run a step that does not stream."""
        raise NotImplementedError

    def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Run a step that streams."""
        raise NotImplementedError

    async def step(self, op: str, session: str, text: str) -> float:
        """Run a step, and return when its first response arrived."""
        if op not in TOKEN_S:
            result = await self.call(session, text)
            if op in STEP_OPS and result != chain(digest, text):
                raise ValueError("the job's result differs from that of its steps")
            return time.perf_counter()
        await self.open(session)
        if op in IDLE_OPS:
            await asyncio.sleep(IDLE_S)
        started, first, tokens = time.perf_counter(), 0.0, []
        async for token in self.tokens(session, text):
            first = first or time.perf_counter()
            tokens.append(token)
        if "".join(tokens) != text[::-1]:
            raise ValueError("the stream differs from the answer of the model")
        self.pieces.append(sum(map(bool, tokens)))
        if op in IDLE_OPS:
            self.first_tokens_s.append(first - started)
        return first


class Runner(steps.Runner):
    """Starts each chat with a history."""

    def __init__(self, client_for: Callable[[str], Chats]) -> None:
        super().__init__(client_for)
        self.client_for = client_for

    def history(self, op: str, /) -> int:
        """Return the number of messages that the chats of an operation start with."""
        return HISTORIES.get(op, 0)

    async def fill(self, sessions: list[str], request: Mapping[str, Any]) -> None:
        """Create chats."""
        client = self.client_for(request["op"])

        async def create(share: Sequence[str]) -> None:
            for session in share:
                await client.create(session)
                await client.add_history(session)

        await asyncio.gather(*(create(sessions[first::BATCH]) for first in range(BATCH)))

    async def measure(self, clients: int, window: Window) -> dict[str, Any]:
        """Run the prepared load. Jobs of steps write to no session, so only their results are checked."""
        load = self.load
        if window.op in STEP_OPS:
            load = steps.Load(load.service, load.sessions or [NO_SESSION], [])
        client = cast("Chats", load.service)
        try:
            result = await load.run(clients, SteadyWindow(window))
        finally:
            await client.close()
        first_token_us = quantile_us(sorted(client.first_tokens_s), 0.5)
        return result | {"first_token_us": first_token_us, "pieces": statistics.median(client.pieces or [0])}
