"""Stores the large results of an agent's steps."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Awaitable, Callable
from typing import Any, cast

from pydantic_core import to_json

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import current, has_safe_defaults, workflow_step
from snakepit._tools._durable import mark_final
from snakepit.errors import Invalid, Refused
from snakepit.integrations import _large_values
from snakepit.integrations._agent_steps import run_step, setting
from snakepit.integrations._parts import ROOM_BYTES
from snakepit.integrations._pydantic_ai import former_results
from snakepit.worker._jobs._step_results import StepResults
from snakepit.worker._jobs._steps import step


async def run_in_parts(
    function: Callable[..., Awaitable[list[Any]]],
    name: str,
    *arguments: object,
    run: Callable[..., Awaitable[Any]] = run_step,
) -> Any:
    """Run or replay a step whose result may have any size. `run` takes the arguments of `run_step`."""
    parts = Parts()

    @functools.wraps(function)
    async def fitted(*given: object) -> Any:
        return await parts.fit(await function(*given), name)

    return await parts.resolve(await run(fitted, name, *arguments))


class Parts:
    """Stores a result that is too large for one step in steps of its own. Not every job has a session.

    A workflow can't nest steps, so it stores the parts after the step has ended. Until then they are in
    memory and, in case the worker stops, in variables of the session.
    """

    def __init__(self) -> None:
        self._held: dict[int, bytes] = {}

    async def fit(self, result: list[Any], name: str) -> list[Any] | dict[str, Any]:
        """Inside a step: the result, or a reference to its parts."""
        is_typed = has_safe_defaults()
        with contextlib.suppress(ValueError):
            # This is much quicker than encoding it.
            if len(to_json(result, bytes_mode="base64")) < ROOM_BYTES // 16:
                return result
        try:
            data = (
                _results(name).encode(result)[0].SerializeToString()
                if is_typed
                else former_results.encode(result)
            )
        except (Invalid, RecursionError):
            # The step reports this with its name.
            return result
        if len(data) <= ROOM_BYTES:
            return result
        digest, parts = _large_values.split(data, f"the result of the step {name}")
        self._held = dict(enumerate(parts))
        # Only the parts of a snapshot don't name their step.
        reference = {"digest": digest, "parts": len(parts)} | ({"step": name} if is_typed else {})
        if (running := workflow_step.get()) is not None:
            return reference | await self._stage(running)
        for number in self._held:
            await self._part(reference, number)
        return reference

    async def resolve(self, stored: list[Any] | dict[str, Any]) -> Any:
        """After the step: undo `fit`."""
        if isinstance(stored, list):
            return stored
        data = b"".join([await self._part(stored, number) for number in range(stored["parts"])])
        if "step" in stored:
            return _results(stored["step"]).read(StepResult.FromString(data))
        return former_results.decode(data)

    async def _stage(self, running: Any) -> dict[str, Any]:
        # A variable would escape the read rules and the erasure of the other sessions that the step has read.
        if running.step.sources or not cast("Any", current.get()).call.session_id:
            return {"sources": sorted(running.step.sources)}
        folder = f"agent_results/{running.idempotency_key}"
        # The step's own writes would commit together, and so exceed the limit too.
        with setting(workflow_step, None):
            for number, data in self._held.items():
                await _session().put(f"{folder}/{number}", data)
        return {"folder": folder}

    async def _part(self, reference: dict[str, Any], number: int) -> bytes:
        """Store a part, or read the one that is stored."""

        async def part(_digest: str, _number: int) -> bytes:
            data: bytes | None = self._held.get(number)
            for source in reference.get("sources", ()):
                cast("Any", workflow_step.get()).note_source(source)
            if "folder" in reference:
                name = f"{reference['folder']}/{number}"
                data = data or await _session().get(name)
                await _session().delete(name)
            if data is None:
                problem = "a large result was lost, because its worker stopped before it was stored"
                raise mark_final(Refused(problem, hint="run its step again with `snakepit job retry --from`"))
            return data

        return await step(part, name="part", each_call=False)(reference["digest"], number)


def _results(name: str) -> StepResults:
    return StepResults(lambda: None, name, converts=False)


def _session() -> Any:
    call: Any = current.get()
    return call.callbacks.async_session(call)
