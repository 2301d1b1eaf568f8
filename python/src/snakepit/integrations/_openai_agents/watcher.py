"""Gives each run inside a job its state and its copies of the agents, however it was started.

`as_tool`, tools and guardrails start sub-agents through `Runner`, which passes them to the SDK's default
runner. That is the only place where they can all be noticed, so this module wraps that runner.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import weakref
from collections.abc import Callable, Iterator
from typing import Any, cast

import agents
from agents.run import get_default_agent_runner, set_default_agent_runner
from pydantic_core import to_jsonable_python

from snakepit._running import workflow_body, workflow_step
from snakepit._tools._durable import current_job, mark_final
from snakepit.errors import Refused
from snakepit.integrations._agent_steps import setting
from snakepit.integrations._openai_agents import models, servers, skills, tools
from snakepit.integrations._openai_agents.runs import (
    Run,
    Settings,
    current_call,
    current_run,
    inputs_of,
    record,
)
from snakepit.integrations._run_inputs import block


def new_run(settings: Settings, content: Any, options: dict[str, Any], *, is_recorded: bool) -> Run:
    """The state for a run with these arguments."""
    run = Run(settings=settings, parent=current_call.get(), is_recorded=is_recorded)
    context = options.get("context")
    if is_recorded and isinstance(content, agents.RunState):
        if "get_all_tools" not in vars(content._current_agent):
            problem = "a job can't record a run that it restores from a saved RunState"
            raise mark_final(Refused(problem, hint="ask for approvals in a workflow, or with stream_turn"))
        # Its keys have no prompt, and after a checkpoint no call id. Only a parent's call tells runs apart.
        if run.parent is None:
            context = content._context if context is None else context
            run.inputs = inputs_of(settings, content._original_input, _unwrap(context))
    elif is_recorded:
        *history, run.prompt = (
            [content] if isinstance(content, str) else to_jsonable_python(content) or [None]
        )
        elsewhere = [options.get(name) for name in ("previous_response_id", "conversation_id")]
        history += [*elsewhere, getattr(options.get("session"), "session_id", None)]
        run.inputs = inputs_of(settings, history, _unwrap(context))
    return run


def _unwrap(context: Any) -> object:
    return context.context if isinstance(context, agents.RunContextWrapper) else context


@contextlib.contextmanager
def starting(run: Run, agent: Any, options: dict[str, Any]) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yields the agent and the options with which to start a run inside the block."""
    runner: Any = get_default_agent_runner()
    if not isinstance(runner, _Watcher):
        set_default_agent_runner(cast("Any", _Watcher(runner)))
    given = options.get("run_config") or {}
    config = agents.RunConfig(**given) if isinstance(given, dict) else given
    is_adapted = isinstance(config.model_provider, models.Provider)
    config = dataclasses.replace(
        config,
        model=models.adapt(config.model),
        model_provider=config.model_provider if is_adapted else models.Provider(config.model_provider),
        # Every replay would send the spans again.
        tracing_disabled=config.tracing_disabled or workflow_body.get() is not None,
    )
    options = options | {"run_config": config}
    run.config, run.agent_name = config, agent.name
    if run.is_recorded and options.get("session") is not None:
        options["session"] = _Session(options["session"])
    with setting(current_run, run), setting(current_call, None):
        yield adapt(agent, run), options


def adapt(agent: Any, run: Run) -> Any:
    """The copy of an agent, and of those that it hands off to."""
    copies, key = run.settings.copies, (id(agent), run.is_recorded)
    if key in copies:
        return copies[key][0]
    if "get_all_tools" in vars(agent):
        return agent
    if run.is_recorded and is_sandboxed(agent):
        # A replay would begin with a fresh workspace.
        hint = "hand off to it instead" if run.settings.is_turn else "run it inside one step of a workflow"
        block("a replay would repeat the tools of a SandboxAgent", hint)
    adapted = copy.copy(agent)
    if lazy := getattr(agent, "_lazy_config", None):
        # Loading a lazy field changes this object, which would break `clone` on the original.
        adapted._lazy_config = copy.copy(lazy)
    copies[key] = adapted, agent

    async def get_all_tools(owner: Any, run_context: Any) -> list[Any]:
        ready = set(map(id, await skills.prepare(adapted, agent, run_context, is_recorded=run.is_recorded)))
        if owner is not adapted:
            skills.share(adapted, owner)
        found = await type(agent).get_all_tools(owner, run_context)
        return [tool if id(tool) in ready else tools.adapt(tool) for tool in found]

    def clone(**changes: Any) -> Any:
        cloned = type(agent).clone(adapted, **changes)
        # In place of a SandboxAgent, the SDK runs a clone whose capabilities are bound to the workspace.
        if "capabilities" in changes:
            cloned.get_all_tools = functools.partial(get_all_tools, cloned)
        return cloned

    if is_sandboxed(agent):
        adapted.clone = clone
    vars(adapted).update(
        get_all_tools=functools.partial(get_all_tools, adapted),
        model=models.adapt(agent.model),
        handoffs=[_adapt_handoff(it, run) for it in agent.handoffs],
        mcp_servers=[servers.adapt(it) if run.is_recorded else it for it in agent.mcp_servers],
    )
    return adapted


def _adapt_handoff(handoff: Any, run: Run) -> Any:
    if not isinstance(handoff, agents.Handoff):
        return adapt(handoff, run)

    async def invoke(context: Any, arguments: str) -> Any:
        return adapt(await handoff.on_invoke_handoff(context, arguments), run)

    adapted = copy.copy(handoff)
    adapted.on_invoke_handoff = invoke
    # The SDK finds the agents of a paused run through this reference.
    if (reference := getattr(handoff, "_agent_ref", None)) and (target := reference()):
        adapted._agent_ref = weakref.ref(adapt(target, run))
    return adapted


def is_sandboxed(agent: Any) -> bool:
    """Whether it is a `SandboxAgent`, which older releases of the SDK lack."""
    return any(kind.__name__ == "SandboxAgent" for kind in type(agent).__mro__)


def _has_tools(agent: Any) -> bool:
    """Older releases of the SDK have no skills or plugins."""
    names = ("tools", "handoffs", "mcp_servers", "skills", "plugins")
    try:
        return is_sandboxed(agent) or any(getattr(agent, name, None) for name in names)
    except agents.UserError:
        # The field is lazy, and hasn't been loaded.
        return True


class _Watcher:
    """The SDK's default runner. Outside of our runs, it only passes calls on."""

    def __init__(self, wrapped: Any) -> None:
        self.wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        return getattr(self.wrapped, name)

    async def run(self, agent: Any, content: Any, **options: Any) -> Any:
        with self._sub_run(agent, content, options) as (adapted, own_options):
            return await self.wrapped.run(adapted, content, **own_options)

    def run_streamed(self, agent: Any, content: Any, **options: Any) -> Any:
        with self._sub_run(agent, content, options) as (adapted, own_options):
            return self.wrapped.run_streamed(adapted, content, **own_options)

    def run_sync(self, agent: Any, content: Any, **options: Any) -> Any:
        with self._sub_run(agent, content, options) as (adapted, own_options):
            return self.wrapped.run_sync(adapted, content, **own_options)

    @staticmethod
    def _sub_run(agent: Any, content: Any, options: dict[str, Any]) -> Any:
        outer, call = current_run.get(), current_call.get()
        if outer is None or (call is None and options.get("run_config") is outer.config):
            return contextlib.nullcontext((agent, options))
        is_in_step = workflow_step.get() is not None
        if is_in_step and call and call.is_step and _has_tools(agent):
            call.has_hidden_tools = True
            raise mark_final(Refused("a workflow can't record a sub-agent inside a step"))
        # In a chat turn, a guardrail's agent sees another history in each attempt.
        has_key = outer.is_recorded or call is not None
        is_recorded = has_key and not is_in_step and current_job(None) is not None
        return starting(new_run(outer.settings, content, options, is_recorded=is_recorded), agent, options)


class _Session:
    """A history whose reads and writes are steps, so that a replay neither sees nor adds the run's items."""

    def __init__(self, session: Any) -> None:
        self._session = session

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._session, name)
        is_request = name in ("get_items", "add_items", "pop_item", "clear_session")
        return functools.partial(self._request, name, member) if is_request else member

    async def _request(self, name: str, method: Callable[..., Any], *positional: Any, **named: Any) -> Any:
        async def request() -> list[Any]:
            return [await method(*positional, **named)]

        return (await record(name, [self._session.session_id], request, "skip"))[0]
