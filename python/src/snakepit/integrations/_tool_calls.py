"""Runs each call of a `ToolNode` as a LangGraph task, so that it has its own result and its own interrupts.

LangGraph saves a node only as a whole. So a retry or a resumed interrupt would repeat the calls that had
finished, and an approval could go to whichever call asks first. Each call also gets its own idempotency key.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import inspect
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final, cast

from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph.config import get_config
from langgraph.errors import GraphInterrupt
from langgraph.func import task
from langgraph.pregel import Pregel

from snakepit._running import current
from snakepit._tools._durable import current_job
from snakepit.errors import Refused
from snakepit.integrations._call_keys import Ended, Requested, own_key
from snakepit.integrations._graph_thread import messages_of, question_indexes
from snakepit.integrations._task_steps import inside_tool

# `wrap_tool_call` is public, but a task's identity is its position, and that hook runs in no fixed order.
_PRIVATE: Final = ("_parse_input", "_combine_tool_outputs", "_func", "_afunc", "_run_one", "_arun_one")
_TASK: Final = "tool_call"


def split_tool_nodes(graph: Any) -> None:
    """Wrap each `ToolNode` in a graph, its subgraphs, and the graphs that its tools refer to."""
    # Only a graph that uses this package needs a version of it that fits the installed LangGraph.
    tool_node = getattr(sys.modules.get("langgraph.prebuilt"), "ToolNode", None)
    for node in getattr(graph, "nodes", {}).values():
        for subgraph in node.subgraphs:
            split_tool_nodes(subgraph)
        bound = _unwrap(node)
        if tool_node and isinstance(bound, tool_node) and "_run_one" not in vars(bound):
            _give_keys(bound)
        if type(bound) is tool_node and not isinstance(getattr(bound.func, "__self__", None), _Split):
            split = _Split(bound)
            bound.func, bound.afunc = split.run, split.run_async
            for agent in _graphs_in_tools(bound):
                split_tool_nodes(agent)


def _give_keys(node: Any) -> None:
    if missing := [name for name in _PRIVATE if not hasattr(node, name)]:
        problem = f"this version of LangGraph has no ToolNode.{missing[0]}"
        raise Refused(problem, hint="upgrade Snakepit, or install an earlier langgraph-prebuilt")
    run, run_async = node._run_one, node._arun_one

    def run_one(call: Any, shape: str, runtime: Any) -> Any:
        with _scope_of(call, runtime):
            return run(call, shape, runtime)

    async def run_one_async(call: Any, shape: str, runtime: Any) -> Any:
        with _scope_of(call, runtime):
            return await run_async(call, shape, runtime)

    node._run_one, node._arun_one = run_one, run_one_async


@contextlib.contextmanager
def _scope_of(call: Any, runtime: Any) -> Iterator[None]:
    if current_job(None) is None or not cast("Any", current.get()).steps.is_graph_turn:
        yield
        return
    with own_key(call["id"], _calls_in(runtime)), inside_tool():
        yield


def _calls_in(runtime: Any) -> Iterator[Requested | Ended]:
    messages = messages_of(getattr(runtime, "state", None))
    for message in messages[max(question_indexes(messages), default=0) :]:
        if isinstance(message, AIMessage):
            yield from (Requested(it["id"] or "", it["name"], it["args"]) for it in message.tool_calls)
        elif isinstance(message, ToolMessage):
            yield Ended(message.tool_call_id, message.status == "error")


def _unwrap(node: Any) -> Any:
    """What a node runs, without `with_fallbacks` and `with_config`."""
    inner = getattr(node, "runnable", None) or getattr(node, "bound", None)
    return node if inner is None else _unwrap(inner)


def _graphs_in_tools(node: Any) -> Iterator[Pregel[Any]]:
    for tool in node.tools_by_name.values():
        for function in filter(None, (getattr(tool, "func", None), getattr(tool, "coroutine", None))):
            # A tool can be any callable, and a variable of its closure may be unset.
            with contextlib.suppress(TypeError, ValueError):
                found = inspect.getclosurevars(inspect.unwrap(function))
                values = (*found.globals.values(), *found.nonlocals.values())
                yield from (it for it in values if issubclass(type(it), Pregel))


class _Split:
    """The functions of a wrapped node."""

    def __init__(self, node: Any) -> None:
        self._node = node

    def run(self, state: Any, config: RunnableConfig, **options: Any) -> Any:
        calls, shape = self._calls(state, config, options)
        if not calls:
            return self._node._func(state, config, **options)

        def run_one(call: Any) -> Any:
            return self._only(call, shape)._func(state, get_config(), **options)

        futures = [_start(run_one, call) for call in calls]
        return self._combine([it.exception() or it.result() for it in futures], shape)

    async def run_async(self, state: Any, config: RunnableConfig, **options: Any) -> Any:
        calls, shape = self._calls(state, config, options)
        if not calls:
            return await self._node._afunc(state, config, **options)

        async def run_one(call: Any) -> Any:
            return await self._only(call, shape)._afunc(state, get_config(), **options)

        futures = [_start(run_one, call) for call in calls]
        return self._combine(await asyncio.gather(*futures, return_exceptions=True), shape)

    def _calls(self, state: Any, config: RunnableConfig, options: dict[str, Any]) -> tuple[list[Any], str]:
        """The calls that need a task each, and the shape of the node's input."""
        scratchpad = config.get("configurable", {}).get("__pregel_scratchpad")
        # Releases before 0.11.0 ran the node as one task, so its pending interrupts are the node's own.
        # And with limited concurrency, the waiting node could hold the slot that its tasks need.
        if scratchpad is None or scratchpad.resume or config.get("max_concurrency"):
            return [], ""
        # langgraph-prebuilt 1.0.1 also takes the store.
        store = [options["store"]] if "store" in options else []
        calls, shape = self._node._parse_input(state, *store)
        return calls if len(calls) > 1 else [], shape

    def _only(self, call: Any, shape: str) -> Any:
        """A copy of the node that runs one call, and returns its raw output."""
        node = copy.copy(self._node)
        node._parse_input = lambda *_: ([call], shape)
        node._combine_tool_outputs = lambda outputs, _: outputs[0]
        return node

    def _combine(self, outcomes: Sequence[Any], shape: str) -> Any:
        """Every call has ended by now, so an error interrupts none of them."""
        raised = [it for it in outcomes if isinstance(it, BaseException)]
        for error in raised:
            if not isinstance(error, GraphInterrupt):
                raise error
        if raised:
            raise GraphInterrupt([interrupt for error in raised for interrupt in error.args[0]])
        return self._node._combine_tool_outputs(list(outcomes), shape)


def _start(function: Any, call: Any) -> Any:
    return task(name=_TASK)(function)(call)
