"""Runs one turn of a LangGraph chat, whatever has interrupted the turn before it."""

from __future__ import annotations

import gc
from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from typing import Any, Final
from uuid import UUID, uuid4
from weakref import WeakKeyDictionary

from langchain_core.messages import (
    AIMessage,
    AIMessageChunk,
    BaseMessage,
    HumanMessage,
    RemoveMessage,
    ToolMessage,
)
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langgraph.constants import END, START
from langgraph.errors import GraphBubbleUp, GraphRecursionError
from pydantic_core import to_jsonable_python

from snakepit._running import current
from snakepit._tools._durable import RetryLater, current_job, mark_final
from snakepit._tools._until_stopped import until_stopped
from snakepit.errors import Invalid
from snakepit.integrations._approvals import pause
from snakepit.integrations._chat_models import TURN
from snakepit.integrations._interrupts import aresume_input, resume_input
from snakepit.integrations._job_turn import INTERRUPTED, is_stopped, remainder, turn_key
from snakepit.integrations._model_requests import RequestGuard
from snakepit.integrations._providers import planning_retries
from snakepit.integrations._run_inputs import RunInputs
from snakepit.integrations._tool_calls import split_tool_nodes

_INPUTS: Final = "snakepit_inputs"
# For each attempt: the digests with which it has first used each question.
_seen: Final[WeakKeyDictionary[object, dict[object, dict[str, str]]]] = WeakKeyDictionary()


def turn_input(
    graph: Any,
    config: RunnableConfig,
    content: Any,
    *,
    interrupt_id: str | None = None,
    ignore: Collection[str] = (),
) -> Any:
    """Return the input with which `graph` answers a user's message. Its state must have `messages`.

    If an earlier attempt of the current job has already added the message, this is None, which resumes the
    graph. Otherwise, it has the message, after an error result for each tool call that an interrupted turn
    has left unanswered. The input of a failed turn stays in the thread.

    Each job runs one turn of a thread, so a second, different turn blocks the job. Unless the tool is
    serial, so does a retry with another `content` or `configurable`. To resume the job, pass the parts that
    its reason names as `ignore`.

    With `interrupt_id`, `content` is the answer to that interrupt, and a retry never gives it to a later one.
    Raises Invalid if the interrupt isn't pending when the job first runs, or if the graph has a breakpoint
    such as `interrupt_before`, which a retry would pass.

    From then on, each `ToolNode` of the graph saves its calls one by one, as tasks named `tool_call`.
    """
    _refuse_breakpoints(graph)
    split_tool_nodes(graph)
    if interrupt_id is not None:
        return resume_input(graph, config, interrupt_id, content)
    latest = graph.get_state(config)
    saved = graph.get_state(latest.config) if latest.tasks else latest
    return _input(latest, saved, _Question(config, content, ignore))


async def aturn_input(
    graph: Any,
    config: RunnableConfig,
    content: Any,
    *,
    interrupt_id: str | None = None,
    ignore: Collection[str] = (),
) -> Any:
    """See `turn_input`."""
    return await _ainput(graph, config, _Question(config, content, ignore), interrupt_id)


async def _ainput(graph: Any, config: RunnableConfig, question: _Question, interrupt_id: str | None) -> Any:
    _refuse_breakpoints(graph)
    split_tool_nodes(graph)
    if interrupt_id is not None:
        return await aresume_input(graph, config, interrupt_id, question.content)
    latest = await graph.aget_state(config)
    return _input(latest, await graph.aget_state(latest.config) if latest.tasks else latest, question)


async def astream_turn(
    graph: Any,
    config: RunnableConfig,
    content: Any,
    *,
    interrupt_id: str | None = None,
    ignore: Collection[str] = (),
    **options: Any,
) -> AsyncGenerator[str]:
    """Answer a user's message or resume an interrupt, as with `turn_input`, and yield the text of the answer.

    A later attempt, or a job that resumes an interrupt, yields the turn's checkpointed text first. After
    `Job.stop`, the stream ends and the partial answer is saved. `options` go to `graph.astream`.

    If the graph pauses at an `interrupt()`, the job's result is not its text, but
    ``{"text": …, "interrupts": [{"id": …, "value": …}]}``. A caller that passes the tool's function
    instead of its name gets that as the `value` of a `WrongResult`.
    """
    if options.get("interrupt_before") or options.get("interrupt_after"):
        _refuse_breakpoint()
    answer, asked = _Answer(), _Question(config, content, ignore, options.get("context"))
    stream = graph.astream(
        await _ainput(graph, config, asked, interrupt_id),
        merge_configs(config, {"callbacks": [answer]}),
        stream_mode=["messages", "values"],
        subgraphs=True,
        **{"durability": "sync"} | options,
    )
    events: Any = until_stopped(stream)
    shown: list[str] = []
    with planning_retries():
        async with aclosing(events):
            async for namespace, mode, data in events:
                add = answer.add_state if mode == "values" else answer.add_token
                if not answer.must_restart() and (text := add(namespace, data)):
                    shown.append(text)
                    yield text
    if is_stopped():
        # If it is cancelled between two reads, langchain-anthropic leaves its response to the collector.
        gc.collect()
        # An update as END keeps the writes of finished tasks, and drops the other tasks.
        await graph.aupdate_state(config, None, as_node=END)
        question = await _ainput(graph, config, asked, None) if interrupt_id is None else None
        state = (await graph.aget_state(config)).values
        unsaved = answer.unsaved(state.get("messages", []))
        update = question or {"messages": unsaved}
        await graph.abulk_update_state(config, [[(update, START, None)], [(None, END, None)]])
        if not question and (text := answer.add_state((), state)):
            yield text
    elif answer.must_restart():
        # Only a new attempt resets the stream. It replays the saved text, and repeats no request.
        raise RetryLater(0)
    elif answer.is_paused and (interrupts := (await graph.aget_state(config)).interrupts):
        values = {it.id: to_jsonable_python(it.value, bytes_mode="base64", fallback=str) for it in interrupts}
        pause("".join(shown), values.items())


def _refuse_breakpoints(graph: Any) -> None:
    if getattr(graph, "interrupt_before_nodes", None) or getattr(graph, "interrupt_after_nodes", None):
        _refuse_breakpoint()
    for node in getattr(graph, "nodes", {}).values():
        for subgraph in node.subgraphs:
            _refuse_breakpoints(subgraph)


def _refuse_breakpoint() -> None:
    """The input None, which continues an earlier attempt, is also how a caller approves at a breakpoint."""
    if current_job(None) is not None:
        problem = "a retry of this turn would pass interrupt_before or interrupt_after without an approval"
        raise mark_final(Invalid(problem, hint="call interrupt() in the node or the tool instead"))


class _Question:
    """A user's message. Its digests keep a turn from being resumed for another request."""

    def __init__(
        self, config: RunnableConfig, content: Any, ignore: Collection[str], context: Any = None
    ) -> None:
        self.content = content
        call: Any = current.get()
        self._call = call
        self._inputs: RunInputs | None = None
        # A workflow compares the arguments of its steps itself.
        if call is not None and call.job is not None and not call.entry.is_workflow:
            configurable = config.get("configurable", {})
            parts = {it: configurable[it] for it in configurable if not it.startswith(("__", "checkpoint_"))}
            parts |= {"content": content, "context": context}
            option = "ignore=[{}]"
            self._inputs = RunInputs(history=None, deps=parts, ignore=ignore, option=option, deps_name="turn")

    def message(self, message_id: str) -> HumanMessage:
        """The message to add. Providers don't get its metadata."""
        message = HumanMessage(self.content, id=message_id)
        self.check(message)
        # A chat's retry may differ, for example in the documents that it has retrieved for the prompt.
        if self._inputs is not None and not self._call.entry.is_serial:
            message.response_metadata[_INPUTS] = self._inputs.stored
        return message

    def check(self, saved: BaseMessage) -> None:
        """Block the job if the message that began its turn stands for another request."""
        if self._inputs is not None:
            first = _seen.setdefault(self._call.steps, {}).setdefault(saved.id, self._inputs.stored)
            self._inputs.check(saved.response_metadata.get(_INPUTS, first))


class _Answer(RequestGuard):
    """What the user has seen of a turn. States replay the saved messages, and tokens run ahead of them."""

    def __init__(self) -> None:
        super().__init__()
        self.is_paused = False
        # The messages of the turn, in each graph that has the question. A tool's own agent doesn't have it.
        self._messages: dict[tuple[str, ...], list[BaseMessage]] = {(): []}
        # The ids of the messages that are shown completely, or are older than the turn.
        self._known: set[str | None] = set()
        self._partial: dict[str | None, str] = {}
        self._tool_results: list[BaseMessage] = []
        # The id of the message that each request streams, and those that have failed.
        self._streamed: dict[UUID, str | None] = {}
        self._failed: set[str | None] = set()

    def must_restart(self) -> bool:
        """Whether the job's reader has seen text that a fallback or a node's retry policy is replacing."""
        return not self._failed.isdisjoint(self._partial) and current_job(None) is not None

    def on_llm_new_token(self, token: Any, *, run_id: UUID, chunk: Any = None, **named: Any) -> None:
        """Note the message."""
        super().on_llm_new_token(token, run_id=run_id, **named)
        if message := getattr(chunk, "message", None):
            self._streamed[run_id] = message.id

    def on_failed_request(self, run_id: UUID) -> None:
        """A stop keeps the partial answer, whereas any other failure voids it."""
        if run_id in self._streamed and not is_stopped():
            self._failed.add(self._streamed[run_id])

    def on_chain_error(self, error: BaseException, *, run_id: UUID, **_: Any) -> None:
        """A node that runs again repeats its requests, and a graph that is resumed counts its steps anew."""
        if isinstance(error, GraphRecursionError):
            mark_final(error)
        if not isinstance(error, GraphBubbleUp):
            for request in list(self._streamed):
                if self._tasks.get(request) == self._tasks.get(run_id):
                    self.on_failed_request(request)
        super().on_chain_error(error, run_id=run_id)

    def on_tool_end(self, output: Any, **_: Any) -> None:
        """Keep the result, because a node with several calls saves none until all have finished."""
        self._tool_results.append(output)

    def add_token(self, namespace: tuple[str, ...], data: tuple[BaseMessage, Any]) -> str:
        """The text of an event of the stream mode `messages`."""
        chunk = data[0]
        if (
            not isinstance(chunk, AIMessageChunk)
            or namespace not in self._messages
            or chunk.id in self._known
            or chunk.id in self._failed
        ):
            return ""
        self._partial[chunk.id] = self._partial.get(chunk.id, "") + chunk.text
        return str(chunk.text)

    def add_state(self, namespace: tuple[str, ...], state: Any) -> str:
        """The text of a state that the user hasn't seen."""
        self.is_paused |= isinstance(state, dict) and "__interrupt__" in state
        messages = state.get("messages", []) if isinstance(state, dict) else getattr(state, "messages", [])
        ids = [getattr(message, "id", None) or "" for message in messages]
        questions = [index for index, name in enumerate(ids) if name.startswith(TURN)]
        if not questions and namespace not in self._messages:
            return ""
        self._known.update(ids[: max(questions, default=0)])
        text = ""
        for message in messages:
            if isinstance(message, AIMessage) and message.id not in self._known:
                self._known.add(message.id)
                # A node may copy the model's text into a new message.
                shown = self._partial.pop(message.id, "")
                text += "" if message.text in self._partial.values() else remainder(message.text, shown)
        if not namespace:
            # The step is over, so whatever isn't in this state is not meant to be saved.
            self._messages, self._partial = {}, {}
        self._messages[namespace] = messages[max(questions, default=0) :]
        return text

    def unsaved(self, saved: list[BaseMessage]) -> list[BaseMessage]:
        """The messages to add to a stopped turn: those of subgraphs, tool results and partial answers."""
        ids = {message.id for message in saved}
        nested = (it for namespace, messages in self._messages.items() if namespace for it in messages)
        added = list({it.id: it for it in nested if it.id not in ids}.values())
        added += _missing_results(saved + added, self._tool_results)
        ids |= self._failed
        return added + [
            AIMessage(text, id=it) for it, text in self._partial.items() if text and it not in ids
        ]


def _input(latest: Any, saved: Any, question: _Question) -> Any:
    """`latest` includes the writes of an unfinished step. A new input drops them, and starts from `saved`."""
    messages: list[BaseMessage] = saved.values.get("messages", [])
    own = f"{TURN}{turn_key()}/"
    questions = [index for index, message in enumerate(messages) if (message.id or "").startswith(TURN)]
    start = next((index for index in questions if (messages[index].id or "").startswith(own)), None)
    removed: list[BaseMessage] = []
    if start is not None:
        end = next((index for index in questions if index > start), len(messages))
        # A graph at its start has the input of a later turn.
        if end == len(messages) and "__start__" not in saved.next:
            question.check(messages[start])
            return None
        # The job is retried after other turns, so its own turn moves to the end.
        removed = [RemoveMessage(id=message.id or "") for message in messages[start:end]]
        messages = messages[:start] + messages[end:]
    results = _missing_results(messages, latest.values.get("messages", []))
    return {"messages": [*removed, *results, question.message(f"{own}{uuid4().hex[:8]}")]}


def _missing_results(messages: list[BaseMessage], latest: list[BaseMessage]) -> list[ToolMessage]:
    """The results that the tool calls at the end of a chat lack. Calls that did finish keep their own."""
    answered = set()
    for message in reversed(messages):
        if isinstance(message, ToolMessage):
            answered.add(message.tool_call_id)
        elif isinstance(message, AIMessage):
            # Some providers number their calls anew in each turn, so older results do not count.
            finished = {
                it.tool_call_id: it for it in latest if isinstance(it, ToolMessage) and it not in messages
            }
            calls: list[Any] = [*message.tool_calls, *message.invalid_tool_calls]
            return [
                finished.get(call["id"])
                or ToolMessage(INTERRUPTED, tool_call_id=call["id"], name=call["name"], status="error")
                for call in calls
                if call["id"] and call["id"] not in answered
            ]
        else:
            break
    return []
