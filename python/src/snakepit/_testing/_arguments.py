"""Compares the arguments of a submit with the parameters of its tool, as nodes do."""

from __future__ import annotations

import difflib
import json
from collections.abc import Container, Sequence
from typing import Final

from snakepit._proto.session_v1_pb2 import Submit
from snakepit._proto.snakepit_bridge_pb2 import SESSION_USE_REQUIRED, ToolSpec
from snakepit.errors import Invalid

# The options of a submit, and what other queues call them. Nodes have the same table.
OPTIONS: Final = {
    "job_name": "name id job_id task_id idempotency_key",
    "replace_job": "replace",
    "delay_s": "delay delay_ms countdown",
    "start_at": "at eta run_at",
    "when_ended": "after depends_on",
    "cron": "schedule",
    "idempotent": "acks_late",
    "retries": "retry max_retries attempts max_attempts",
    "retry_delay_s": "retry_delay retry_backoff backoff",
    "timeout_s": "timeout timeout_ms time_limit deadline",
    "pool": "queue",
}
_TOOL_OPTIONS: Final = ("serial", "running_max", "rate")
_SIMILARITY_MIN: Final = 0.7
# These identify the work, so a tool that declares one gets the option's value.
_SHARED_OPTIONS: Final = ("idempotency_key", "request_id", "job_name")


def check_keywords(options: Container[str], spec: ToolSpec) -> None:
    """Raise Invalid if an option that was a keyword is also a parameter of the tool."""
    for name in (parameter.name for parameter in spec.parameters):
        if name in options and name not in _SHARED_OPTIONS:
            problem = f"{name} is both an option and a parameter of tool {spec.name}, so the tool did not run"
            hint = "pass options=CallOptions(...) or JobOptions(...); every other keyword is then an argument"
            raise Invalid(f"{problem}; hint: {hint}", hint=hint)


def check_arguments(submit: Submit, spec: ToolSpec, *, has_session: bool) -> None:
    """Raise Invalid for wrong arguments or a missing session, unless the tool may take other arguments."""
    schema = json.loads(spec.input_schema_json or "{}")
    if not spec.exact_arguments or schema.get("additionalProperties") is not False:
        return
    names, given = sorted(schema["properties"]), {*submit.parameters, *submit.binary_parameters}
    missing = [name for name in schema["required"] if name not in {*given, *submit.parameters_if_declared}]
    if spec.session == SESSION_USE_REQUIRED and not has_session:
        problem = "needs a session"
        hint = "use session.submit or --session, or let the tool take Session | None"
    elif unknown := given.difference(names):
        problem, hint = f"has no parameter {min(unknown)}", _hint(min(unknown), names)
    elif missing:
        problem, hint = f"needs an argument for {', '.join(missing)}", "give arguments by name"
    else:
        return
    raise Invalid(f"tool {submit.tool} {problem}, so no job was submitted; hint: {hint}", hint=hint)


def _hint(unknown: str, names: Sequence[str]) -> str:
    if unknown in _TOOL_OPTIONS:
        return f"give {unknown} to @durable, not to the submit"
    for option, aliases in OPTIONS.items():
        if unknown in aliases.split():
            return f"did you mean the option {option}?"
    if similar := difflib.get_close_matches(unknown, [*names, *OPTIONS], 1, _SIMILARITY_MIN):
        return f"did you mean the {'parameter' if similar[0] in names else 'option'} {similar[0]}?"
    return f"its parameters are {', '.join(names)}" if names else "it takes no arguments"
