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
from typing import Any, NamedTuple, cast

from langgraph.checkpoint.base import CheckpointTuple
from langgraph.checkpoint.serde.types import ERROR, INTERRUPT, RESUME
from langgraph.config import get_config

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import current, has_safe_defaults
from snakepit._tools._durable import current_job
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.integrations._graph_thread import Thread
from snakepit.worker._calls._key_reads import RECORD
from snakepit.worker._calls._step_runs import StepRun, StepRuns, enclosing_steps


class _Record(NamedTuple):
    """A step that has returned. The keys are in hex."""

    name: str
    key: str
    effect_key: str
    # Its task and the enclosing ones, as in `node:id|node:id`.
    path: str
    # For the namespace of each of their graphs: the checkpoint that the task belongs to.
    checkpoints: dict[str, str]


async def follow_turn(thread: Thread, turn: str | None, *, is_resumed: bool) -> None:
    """Record the steps of a turn from now on. `turn` is the id of its question."""
    call = cast("Any", current.get())
    # Steps inside a workflow's step aren't stored.
    if current_job(None) is None or call.entry.is_workflow or not has_safe_defaults():
        return
    runs: StepRuns = call.steps
    records = _Records(runs, str(thread.config["configurable"]["thread_id"]), turn)
    if is_resumed and runs.stored.has_earlier_steps:
        if thread.is_async:
            found = await call.callbacks.async_session(call)._sender.run(records.load())
        else:
            found = call.callbacks.session(call)._sender.run(records.load())
        latest: dict[str, CheckpointTuple | None] = {}
        for record in found:
            if await _has_finished(thread, record, latest):
                runs.skip(record.name, bytes.fromhex(record.key), bytes.fromhex(record.effect_key))
    runs.recorders[records.thread_id] = records.add


class _Records:
    """The records of one turn. They are stored steps, numbered without gaps."""

    def __init__(self, runs: StepRuns, thread_id: str, turn: str | None) -> None:
        self.thread_id = thread_id
        self._stored, self._turn = runs.stored, turn
        self._enclosing_step = next(enclosing_steps(), None)
        self._known: dict[str, _Record] = {}
        # All lower numbers are taken.
        self._count = 0

    def load(self) -> Steps[list[_Record]]:
        """The latest record of each step."""
        while (found := (yield from self._stored.get(self._key(self._count)))) is not None:
            record = _Record(*_encoding.decode(found.value, None))
            self._known[record.key] = record
            self._count += 1
        return list(self._known.values())

    def add(self, run: StepRun) -> Steps[None]:
        """Record a step before it returns. A nested step needs no record, because its key names its parent."""
        try:
            config = get_config().get("configurable", {})
        except RuntimeError:
            return
        is_in_turn = str(config.get("thread_id")) == self.thread_id and config.get("__pregel_checkpointer")
        if not is_in_turn or run.parent is not self._enclosing_step:
            return
        place = config["checkpoint_ns"], config["checkpoint_map"]
        record = _Record(run.name, run.key.hex(), run.effect_key.hex(), *place)
        if record == self._known.get(record.key):
            return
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
        return hashlib.sha256(json.dumps([RECORD, self.thread_id, self._turn, number]).encode()).digest()


async def _has_finished(thread: Thread, record: _Record, latest: dict[str, CheckpointTuple | None]) -> bool:
    """Whether the thread has saved the step's task, or one around it. `latest` is a cache, by namespace."""
    for namespace, checkpoint_id in sorted(record.checkpoints.items()):
        if namespace not in latest:
            latest[namespace] = await thread.latest_checkpoint(namespace)
        if (saved := latest[namespace]) is None:
            return False
        if saved.checkpoint["id"] != checkpoint_id:
            return saved.checkpoint["id"] > checkpoint_id
        for task, channel, _ in saved.pending_writes or ():
            if f":{task}" in record.path and channel not in (ERROR, INTERRUPT, RESUME):
                return True
    return False
