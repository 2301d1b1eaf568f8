"""Describes the steps of an adapter, so that the node can tell whether `@durable` jobs keep their keys."""

from __future__ import annotations

import gc
import hashlib
import inspect
import json
from collections.abc import Sequence
from typing import Final

from snakepit._proto.worker_v1_pb2 import StepSignature
from snakepit._tools._annotations import signature_of
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.worker._calls import _key_reads
from snakepit.worker._jobs._steps import Step

# The runtime stores these itself, so they have no function.
BUILT_IN_STEPS: Final = frozenset(
    ("wait_for", "wait_for answered", "wait_for timed out", "left its subject", "read its tables exactly")
) | {_key_reads.RECORD}


def find_steps() -> dict[str, list[Step]]:
    """The steps that exist now, by name. Searching the heap spares all other workers a registry."""
    gc.unfreeze()
    steps: dict[str, list[Step]] = {}
    for step in gc.get_objects():
        if type(step) is Step:
            steps.setdefault(step.name, []).append(step)
    return steps


def describe(namesakes: Sequence[Step], *, safe_defaults: bool) -> StepSignature:
    """What goes into a step's keys, apart from its name and the arguments that are passed."""
    if not namesakes:
        return StepSignature()
    step = namesakes[-1]
    parameters = signature_of(step.function).parameters.values()
    defaults = {parameter.name: _digest_default(parameter) for parameter in parameters}
    if safe_defaults and step.each_call is not False:
        # A step finds its results after it has begun to ignore a parameter, but not the other way round.
        defaults |= dict.fromkeys(step.ignored, "ignored")
    return StepSignature(is_defined=True, each_call=bool(step.each_call), parameters=defaults)


def _digest_default(parameter: inspect.Parameter) -> str:
    if parameter.default is parameter.empty:
        return ""
    try:
        value = json.loads(_encoding.encode_json(parameter.default))
    except Invalid:
        # Keys leave out a default such as a client.
        return "opaque"
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]
