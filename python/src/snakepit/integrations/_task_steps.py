"""Keeps a retry of a LangGraph turn from replaying one task's step for another task.

Equal calls of a step are numbered, but a resumed graph skips the tasks that have finished. So each step gets
a record that names its task, and a retry leaves out the keys of the tasks that won't run again.

The keys themselves don't name a task, because a subgraph without checkpoints starts over with new task ids.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, cast

from langgraph.checkpoint.base import CheckpointTuple
from langgraph.checkpoint.serde.types import ERROR, INTERRUPT, RESUME
from langgraph.config import get_config

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import current, has_safe_defaults
from snakepit._tools._durable import current_job
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.integrations._agent_steps import setting
from snakepit.integrations._graph_thread import Thread
from snakepit.worker._calls._key_reads import RECORD
from snakepit.worker._calls._step_runs import StepRun, StepRuns
from snakepit.worker._calls._stored_steps import StoredSteps


class _Place(NamedTuple):
    """A task of a turn's graph, or of a subgraph."""

    thread_id: str
    # It and the enclosing tasks, as in `node:id|node:id`.
    path: str
    # For the namespace of each of their graphs: the checkpoint that the task belongs to.
    checkpoints: dict[str, str]


class _Record(NamedTuple):
    """A call of a step that has ended. The keys are in hex."""

    name: str
    key: str
    effect_key: str
    # Empty unless a step has called it.
    parent_key: str
    has_failed: bool
    path: str
    checkpoints: dict[str, str]


# The task of the enclosing tool call. An agent with its own thread hides it from `get_config`.
_tool_place: Final[ContextVar[_Place | None]] = ContextVar("snakepit_tool_place", default=None)


async def follow_turn(thread: Thread, turn: str | None, *, is_resumed: bool) -> None:
    """Record the steps of a turn from now on. `turn` is the id of its question."""
    call = cast("Any", current.get())
    # Steps inside a workflow's step aren't stored.
    if current_job(None) is None or call.entry.is_workflow or not has_safe_defaults():
        return
    runs: StepRuns = call.steps
    records = runs.task_records = runs.task_records or _Records()
    assert isinstance(records, _Records)  # noqa: S101
    thread_id = str(thread.config["configurable"]["thread_id"])
    records.turns[thread_id] = log = _Log(runs.stored, [thread_id, turn])
    if not is_resumed:
        return
    if thread.is_async:
        await call.callbacks.async_session(call)._sender.run(log.load())
    else:
        call.callbacks.session(call)._sender.run(log.load())
    progress = _Progress(thread)
    for record in list(log.earlier.values()):
        if await progress.has_finished(record):
            key, effect_key, parent_key = map(
                bytes.fromhex, (record.key, record.effect_key, record.parent_key)
            )
            runs.skip(record.name, key, effect_key, parent_key, has_failed=record.has_failed)


def inside_tool() -> contextlib.AbstractContextManager[None]:
    """The scope of a tool call. Its task stands for those of any other thread."""
    records = cast("Any", current.get()).steps.task_records
    return setting(_tool_place, records and records.locate())


class _Records:
    """The `TaskRecords` of an attempt."""

    def __init__(self) -> None:
        # By thread id.
        self.turns: dict[str, _Log] = {}

    def locate(self) -> _Place | None:
        try:
            config = get_config().get("configurable", {})
        except RuntimeError:
            return None
        if (thread_id := str(config.get("thread_id"))) in self.turns and config.get("__pregel_checkpointer"):
            # An error handler lists its graph's checkpoint once more, under the path of the failed task.
            outermost = {it: namespace for namespace, it in reversed(config["checkpoint_map"].items())}
            checkpoints = {namespace: it for it, namespace in outermost.items()}
            return _Place(thread_id, config["checkpoint_ns"], checkpoints)
        return _tool_place.get()

    def add(self, run: StepRun, *, has_failed: bool) -> Steps[None]:
        place = cast("_Place", run.task)
        keys = run.key.hex(), run.effect_key.hex(), "" if run.parent is None else run.parent.key.hex()
        record = _Record(run.name, *keys, has_failed, place.path, place.checkpoints)
        return self.turns[place.thread_id].append(record)


class _Log:
    """The records of one turn. They are stored steps, numbered without gaps."""

    def __init__(self, stored: StoredSteps, turn: object) -> None:
        self._stored, self._turn = stored, turn
        # The latest record that earlier tries have for each key.
        self.earlier: dict[str, _Record] = {}
        # All lower numbers are taken.
        self._count = 0

    def load(self) -> Steps[None]:
        while (found := (yield from self._stored.get(self._key(self._count)))) is not None:
            record = _Record(*_encoding.decode(found.value, None))
            self.earlier[record.key] = record
            self._count += 1

    def append(self, record: _Record) -> Steps[None]:
        if record == self.earlier.get(record.key):
            return
        self.earlier.pop(record.key, None)
        result = StepResult(value=_encoding.encode(list(record))[0])
        # A job without room fails at its next step, which reports the limit.
        with contextlib.suppress(Invalid):
            for number in itertools.count(self._count):
                # A job's timeline leaves out the steps with this name.
                was_taken = yield from self._stored.put(self._key(number), RECORD, result)
                self._count = max(self._count, number + 1)
                if not was_taken:
                    return

    def _key(self, number: int) -> bytes:
        return hashlib.sha256(json.dumps([RECORD, self._turn, number]).encode()).digest()


class _Progress:
    """What a thread has saved, before its graph resumes."""

    def __init__(self, thread: Thread) -> None:
        self._thread = thread
        self._checkpoints: dict[str, CheckpointTuple | None] = {}

    async def has_finished(self, record: _Record) -> bool:
        """Whether the graph will skip the step's task, or one around it."""
        for namespace, inner in itertools.pairwise([*sorted(record.checkpoints), record.path]):
            if (saved := await self._latest(namespace)) is None or await self._follows_failure(namespace):
                return False
            if saved.checkpoint["id"] != record.checkpoints[namespace]:
                return saved.checkpoint["id"] > record.checkpoints[namespace]
            # The path of an error handler also has the failed task, and a namespace may end with a number.
            own_task = inner.rpartition(":")[2].partition("|")[0]
            for task, channel, _ in saved.pending_writes or ():
                if task == own_task and channel not in (ERROR, INTERRUPT, RESUME):
                    return True
        return False

    async def _follows_failure(self, namespace: str) -> bool:
        """Whether a node has called this subgraph again after an error. A retry resumes the first call."""
        caller, _, number = namespace.rpartition("|")
        if not number.isdecimal():
            return False
        previous = await self._latest(caller if number == "1" else f"{caller}|{int(number) - 1}")
        return any(channel == ERROR for _, channel, _ in (previous and previous.pending_writes) or ())

    async def _latest(self, namespace: str) -> CheckpointTuple | None:
        if namespace not in self._checkpoints:
            self._checkpoints[namespace] = await self._thread.latest_checkpoint(namespace)
        return self._checkpoints[namespace]
