"""The step calls of one attempt: their keys, which are running, and which have changed the transaction."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from snakepit._proto.snakepit_bridge_pb2 import ToolError
from snakepit._running import current
from snakepit.errors import Refused

# How long a failed attempt waits for its running steps.
_WAIT_MAX_S: Final = 300
_POLL_S: Final = 0.01


@dataclass(eq=False, slots=True)
class StepRun:
    """One call of a step. `parent` is the step that has made it."""

    key: bytes
    parent: StepRun | None
    is_repeat: bool = False
    has_written: bool = False
    # Whether another step has raised meanwhile. A task group then cancels this one, but it should finish.
    saw_failure: bool = False
    # Whether `wait_for` has suspended it. Anything that it returns after that lacks the answer.
    is_suspended: bool = False
    # Whether it runs an agent's tool, which has nothing to stream however healthy it is.
    is_tool: bool = False


_innermost: Final[ContextVar[StepRun | None]] = ContextVar("snakepit_step", default=None)


def mark_tool() -> None:
    """Exempt the calling step from the job's idle timeout. A retry would repeat its side effects."""
    if (run := _innermost.get()) is not None:
        run.is_tool = True


class StepRuns:
    """The state that the steps of an attempt share, across threads and tasks."""

    def __init__(self) -> None:
        self.running: set[StepRun] = set()
        self._keys: set[bytes] = set()
        self._lock = threading.Lock()
        self._has_failed = False
        # The attempt's outcome once `wait_for` has suspended it, even if the tool catches the exception.
        self.wait: ToolError | None = None
        # Set by `chat_turn`. A wait would block the chat, and take the answer so far off the page.
        self.is_chat_turn = False
        # When the job last yielded an item or finished a tool.
        self.active_at = 0.0

    def begin(self, digest: bytes, *, each_call: bool) -> StepRun:
        """Give a call its key. With `each_call`, that is the first one which no equal call has taken."""
        parent = _innermost.get()
        if self._has_failed and (parent is None or parent.is_suspended):
            raise Refused("the step did not run, because its attempt has already failed or is suspended")
        if each_call and parent is not None:
            # A replay of the parent skips this call, which must not renumber the calls outside it.
            digest = hashlib.sha256(parent.key + digest).digest()
        with self._lock:
            run, numbers = StepRun(digest, parent, is_repeat=digest in self._keys), itertools.count(2)
            while each_call and run.key in self._keys:
                run.key = hashlib.sha256(b"%s%d" % (digest, next(numbers))).digest()
            self._keys.add(run.key)
        return run

    @contextlib.contextmanager
    def inside(self, run: StepRun) -> Iterator[None]:
        """Run code of a step. A generator is inside only while it computes an item."""
        token = _innermost.set(run)
        self.running.add(run)
        try:
            yield
        except BaseException as error:
            # If the tool tries again, that call takes this one's place, and a later attempt replays it here.
            self._keys.discard(run.key)
            for other in self.running.copy():
                other.saw_failure |= isinstance(error, Exception)
            raise
        finally:
            if run.is_tool:
                self.active_at = time.monotonic()
            self.running.discard(run)
            _innermost.reset(token)

    def idle_s(self) -> float:
        """For how long the job has neither yielded an item nor run an agent's tool."""
        return 0.0 if any(run.is_tool for run in self.running.copy()) else time.monotonic() - self.active_at

    def note_write(self) -> None:
        """Note a change that ends with the attempt. A replay of the step that makes it would lose it."""
        # A thread without the job's context could belong to any step.
        for run in self.running.copy() if current.get() is None else ():
            run.has_written = True
        writer = _innermost.get()
        while writer is not None:
            writer.has_written, writer = True, writer.parent

    def suspend(self, wait: ToolError) -> None:
        """End the attempt with a wait. As after a failure, running steps may finish, but no others start."""
        self.wait, self._has_failed = self.wait or wait, True
        waiter = _innermost.get()
        while waiter is not None:
            waiter.is_suspended, waiter = True, waiter.parent

    async def finish(self, is_over: Callable[[], object]) -> None:
        """After a failure, let the running steps store their results, and start no others."""
        self._has_failed, deadline = True, time.monotonic() + _WAIT_MAX_S
        # Steps also run on other threads and loops, and an attempt can end without a cancellation.
        while self.running and not is_over() and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)
