"""The model and the main loop of the drivers of `scripts/bench chat`. It needs only the standard library."""

from __future__ import annotations

import asyncio
import itertools
import secrets
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any

from bench_lib.programs import jobs, steps
from bench_lib.programs.driver import SteadyWindow, Window, quantile_us

MODEL_S = 0.2
TOKENS = 50
MESSAGE_CHARS = 500
# The number of messages with which the sessions of an operation begin.
HISTORIES = {"chat": 100, "stream": 20, "first_token": 20, "paced": 20, "agent": 40}
HISTORIES |= {"new_client": 20, "warm_client": 20}
HISTORIES |= {"last_plain": 200, "last_atomic": 200, "last_plain_long": 2000, "last_atomic_long": 2000}
# The time for each token, for the operations that stream.
TOKEN_S = {"stream": MODEL_S / TOKENS, "first_token": 0.0, "hold": 0.1, "paced": 0.02}
TOKEN_S |= dict.fromkeys(("agent", "new_client", "warm_client"), TOKEN_S["stream"])
# Sessions that are filled at the same time.
BATCH = 100


def message(role: str, content: str = "") -> dict[str, str]:
    """Return a message. By default its text is new, so that no system can compress it."""
    return {"role": role, "content": content or secrets.token_urlsafe(MESSAGE_CHARS * 3 // 4)}


async def model(messages: Sequence[Mapping[str, str]], op: str) -> AsyncIterator[str]:
    """Yield the tokens of an answer, which is the last message backwards.

    In the operation `paced`, the model keeps its schedule like a remote one, even if its reader falls behind,
    and each token is the time at which it was due. All processes share that clock.
    """
    text, size = messages[-1]["content"][::-1], MESSAGE_CHARS // TOKENS
    started, token_s = time.perf_counter(), TOKEN_S[op]
    for number in range(TOKENS):
        if op == "paced":
            due = started + (number + 1) * token_s
            await asyncio.sleep(due - time.perf_counter())
            yield f"{due:.4f}"
        else:
            await asyncio.sleep(token_s)
            yield text[number * size :][:size]


class Chats:
    """The client of a system, for one operation. It is a `steps.Service`."""

    def __init__(self, op: str) -> None:
        self.op = op
        # Whether each step adds a turn. Otherwise, it adds one to `count`.
        self.appends = op == "chat" or op in TOKEN_S
        # An agent also stores its tool call and the result.
        self.turn_messages = 4 if op == "agent" else 2
        # For each paced token: when it arrived, and how long after the model produced it.
        self.delays_s: list[tuple[float, float]] = []

    async def create(self, session: str, variables: int, value_bytes: int, /) -> None:
        """Create an empty session."""
        raise NotImplementedError

    async def append(self, session: str) -> None:
        """Add the messages of a turn."""
        raise NotImplementedError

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
            await self.call(session, text)
            return time.perf_counter()
        first, tokens = 0.0, []
        async for token in self.tokens(session, text):
            first = first or time.perf_counter()
            tokens.append(token)
            if op == "paced":
                now = time.perf_counter()
                self.delays_s.append((now, now - float(token)))
        if op == "paced":
            is_complete = len(tokens) == TOKENS and tokens == sorted(set(tokens), key=float)
        else:
            is_complete = "".join(tokens) == text[::-1]
        if not is_complete:
            raise ValueError("the stream differs from the answer of the model")
        return first


class Runner(steps.Runner):
    """Starts each chat with a history, and can also measure the time to the first token."""

    def __init__(self, client_for: Callable[[str], Chats]) -> None:
        super().__init__(client_for)
        self.client_for = client_for

    def history(self, op: str, /) -> int:
        """Return the number of messages that the chats of an operation start with."""
        return HISTORIES.get(op, 0)

    async def fill(self, sessions: list[str], request: Mapping[str, Any]) -> None:
        """Create chats turn by turn, so that their messages are stored like real ones."""
        client = self.client_for(request["op"])

        async def create(share: Sequence[str]) -> None:
            for session in share:
                await client.create(session, 0, 0)
                for _ in range(self.history(request["op"]) // client.turn_messages):
                    await client.append(session)

        await asyncio.gather(*(create(sessions[first::BATCH]) for first in range(BATCH)))

    async def measure(self, clients: int, window: Window) -> dict[str, Any]:
        """Measure under load, or with a pause before each step of a single caller."""
        if window.op == "paced":
            return await self._measure_delay(clients, SteadyWindow(window))
        if window.op in ("chat", "stream", "agent"):
            return await self.load.run(clients, SteadyWindow(window))
        if window.op not in ("first_token", "sets"):
            return await self.load.run(clients, window)
        client, sessions = self.client_for(window.op), itertools.cycle(self.load.sessions)
        while not window.over():
            await asyncio.sleep(jobs.IDLE_S)
            session, text, started = next(sessions), message("user")["content"], time.perf_counter()
            responded = await client.step(window.op, session, text)
            window.done(started + time.perf_counter() - responded)
            self.load.acknowledged[session] += window.op == "first_token"
        return window.row(clients) | {"calls": len(window.latencies_s)}

    async def _measure_delay(self, clients: int, window: Window) -> dict[str, Any]:
        """Also return the p99 of the delay that the system adds to a token."""
        # Real chats don't all start their turns at the same moment.
        row = await self.load.run(clients, window, ramp_s=TOKENS * TOKEN_S[window.op])
        assert isinstance(self.load.service, Chats)
        delays_s = sorted(delay for arrived, delay in self.load.service.delays_s if arrived >= window.begin)
        return row | {"token_delay_p99_us": quantile_us(delays_s, 0.99)}
