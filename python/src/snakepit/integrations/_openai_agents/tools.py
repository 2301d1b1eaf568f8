"""Makes the calls of an agent's tools steps."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import functools
import inspect
import json
from collections.abc import Callable, Iterator
from typing import Any, Final

import agents

from snakepit._running import workflow_body
from snakepit._tools import _exact
from snakepit._values import _encoding
from snakepit.integrations._agent_steps import as_step, setting
from snakepit.integrations._openai_agents.runs import (
    Call,
    Run,
    Settings,
    current_call,
    current_run,
    inputs_of,
    record,
)
from snakepit.integrations._run_inputs import block
from snakepit.worker._calls._step_runs import mark_tool

# Tools with one of these attributes run locally, but not through `on_invoke_tool`.
_EXECUTORS: Final = ("executor", "editor", "computer")


def adapt(tool: Any) -> Any:
    """A copy of a tool. Hosted tools are part of the model's request."""
    if (run := current_run.get()) is None:
        return tool
    if not hasattr(tool, "on_invoke_tool"):
        is_local = any(getattr(tool, name, None) for name in _EXECUTORS)
        if is_local and run.is_recorded and tool.name not in run.settings.inline:
            hint = "hand off to this sub-agent instead" if run.settings.is_turn else _inline_hint(tool.name)
            block(f"a replay would repeat the calls of the {type(tool).__name__}", hint)
        return tool
    adapted = copy.copy(tool)
    adapted.on_invoke_tool = functools.partial(_invoke, tool)
    policy = isinstance(tool, agents.FunctionTool) and tool.needs_approval
    if callable(policy) or (policy and run.approved_id):
        adapted.needs_approval = functools.partial(_needs_approval, tool)
    return adapted


def _inline_hint(name: str) -> str:
    return f'move the tool\'s I/O into steps, and pass SnakepitRunner(inline=["{name}"])'


async def _needs_approval(tool: Any, context: Any, arguments: dict[str, Any], call_id: str) -> bool:
    if (run := current_run.get()) is not None and call_id == run.approved_id:
        return False
    if not callable(tool.needs_approval):
        return True
    # The SDK asks if validation changes what the policy would see, but checks that only for its own invoker.
    prepare = getattr(tool.on_invoke_tool, "prepare_arguments", None)
    if (prepared := prepare and prepare(json.dumps(arguments), tool.name)) and not prepared.unchanged:
        return True
    return bool(await _resolve(tool.needs_approval(context, arguments, call_id)))


async def _invoke(tool: Any, context: Any, arguments: str) -> Any:
    if (run := current_run.get()) is None:
        return await _resolve(tool.on_invoke_tool(context, arguments))
    # The tool of `as_tool` has no effects besides those of its sub-agent, which are steps.
    is_agent = getattr(tool, "_is_agent_tool", False)
    call = Call(run, context.tool_call_id, not is_agent or bool(run.parent and run.parent.has_effects))

    async def run_tool() -> Any:
        return await _resolve(tool.on_invoke_tool(context, arguments))

    async def invoke() -> Any:
        with setting(current_call, call):
            result = await (run.run_call(call.id, run_tool) if run.run_call else run_tool())
        if call.failure is not None:
            raise call.failure
        return result

    try:
        with _running(run):
            if not run.is_recorded or is_agent:
                return await invoke()
            return await _record(call, tool.name, context, arguments, invoke)
    except Exception:
        if call.failure is None or workflow_body.get() is not None:
            raise
    # The SDK would cancel the other calls, and the next attempt couldn't tell whether they took effect.
    if run.running:
        await asyncio.wait(run.running)
    run.settings.failure = call.failure
    if run.parent is not None:
        run.parent.failure = call.failure
    raise call.failure


@contextlib.contextmanager
def _running(run: Run) -> Iterator[None]:
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    run.running.add(ended)
    try:
        yield
    finally:
        run.running.discard(ended)
        ended.set_result(None)


async def _record(call: Call, name: str, context: Any, arguments: str, invoke: Callable[[], Any]) -> Any:
    """Run or replay a call. If it does what a replay would lose, the job blocks after the step is stored."""
    settings = call.run.settings

    async def run() -> list[Any]:
        mark_tool()
        call.failure, call.is_step = None, True
        parts, attributes = _parts_of(settings, context), vars(context).copy()
        try:
            result = _storable(await invoke())
        except Exception:
            if not call.has_hidden_tools:
                raise
            result = None
        notes = {
            "has_hidden_tools": call.has_hidden_tools,
            "changed": sorted({part for part, _ in parts ^ _parts_of(settings, context)}),
            # The SDK notes custom data here, and whether the result is the message for an exception.
            "attributes": {
                key: it
                for key, it in vars(context).items()
                if it is not attributes.get(key) and _encoding.is_json(it)
            },
        }
        return [result, {key: it for key, it in notes.items() if it}]

    key, step_name = [call.id, arguments], f"tool {name}"
    body: Any = workflow_body.get()
    is_inline = name in settings.inline
    if is_inline and (body is None or not body.has_begun(as_step(_with_key, step_name), (key,))):
        return await invoke()
    result, notes = await record(step_name, key, run, "skip")
    if notes.get("has_hidden_tools"):
        if is_inline:
            return await invoke()
        block(f"the tool {name} runs a sub-agent, whose tools a retry would repeat", _inline_hint(name))
    if changed := [it for it in notes.get("changed", ()) if {it, "context"}.isdisjoint(settings.ignore)]:
        block(
            f"the tool {name} has changed {' and '.join(changed)}, which a replay would skip",
            "return that state or keep it in the session; if nothing depends on it, pass "
            f"SnakepitRunner(ignore={json.dumps(changed)})",
        )
    vars(context).update(notes.get("attributes", {}))
    return result


def _parts_of(settings: Settings, context: Any) -> set[tuple[str, str]]:
    """The names and digests of the parts of the program's context."""
    inputs = inputs_of(settings, None, context.context)
    return set() if inputs is None else set(inputs._digests.items())


async def _with_key(key: list[Any]) -> None:
    """Has the signature of a recorded step."""


def _storable(result: Any) -> Any:
    """A tool's result, or else the text that the model gets, if a stored copy would read differently."""
    if _encoding.is_json(result):
        return result
    with contextlib.suppress(Exception):
        form, description = _exact.take(result, is_strict=True)
        text = _encoding.encode_json(form, hook=_encoding.mark_array)
        if str(_exact.restore(_encoding.decode_json(text), description)) == str(result):
            return result
    return str(result)


async def _resolve(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value
