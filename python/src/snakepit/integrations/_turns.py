"""Runs one turn of a LangGraph chat, whatever has interrupted the turn before it."""

from __future__ import annotations

import gc
from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from itertools import pairwise
from typing import Any, Final, cast
from uuid import UUID, uuid4
from weakref import WeakKeyDictionary

from langchain_core.messages import (
    AIMessage,
    AIMessageChunk,
    BaseMessage,
    HumanMessage,
    RemoveMessage,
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
from snakepit.integrations._graph_thread import (
    Thread,
    ids_of,
    messages_of,
    missing_results,
    question_indexes,
    run_sync,
    with_results,
)
from snakepit.integrations._interrupts import resume_input
from snakepit.integrations._job_turn import is_stopped, remainder, turn_key
from snakepit.integrations._model_requests import RequestGuard
from snakepit.integrations._providers import planning_retries
from snakepit.integrations._run_inputs import RunInputs, block
from snakepit.integrations._task_steps import follow_turn
from snakepit.integrations._tool_calls import split_tool_nodes

_INPUTS: Final = "snakepit_inputs"
# For each attempt: the inputs with which it has first used each question.
_seen: Final[WeakKeyDictionary[object, dict[object, RunInputs]]] = WeakKeyDictionary()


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

    Each job runs one turn of a thread, so a second turn blocks the job. Unless the tool is
    serial, so does a retry with another `content` or `configurable`. To resume the job, pass the parts that
    its reason names as `ignore`.

    With `interrupt_id`, `content` is the answer to that interrupt, and a retry never gives it to a later one.
    Raises Invalid if the interrupt isn't pending when the job first runs, or if the graph has a breakpoint
    such as `interrupt_before`, which a retry would pass.

    From then on, each `ToolNode` of the graph saves its calls one by one, as tasks named `tool_call`.
    """
    thread = Thread(graph, config, is_async=False)
    return run_sync(_begin(thread, _Question(config, content, ignore), interrupt_id))[0]


async def aturn_input(
    graph: Any,
    config: RunnableConfig,
    content: Any,
    *,
    interrupt_id: str | None = None,
    ignore: Collection[str] = (),
) -> Any:
    """See `turn_input`."""
    thread = Thread(graph, config, is_async=True)
    return (await _begin(thread, _Question(config, content, ignore), interrupt_id))[0]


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
    `Job.stop`, the stream ends and the partial answer is saved. `options` go to `graph.astream`. An atomic
    tool's result has only the text that the graph has saved, even if its models have streamed other text.

    If the graph pauses at an `interrupt()`, the job's result is not its text, but
    ``{"text": …, "interrupts": [{"id": …, "value": …}]}``. A caller that passes the tool's function
    instead of its name gets that as the `value` of a `WrongResult`.
    """
    if options.get("interrupt_before") or options.get("interrupt_after"):
        _refuse_breakpoint()
    thread = Thread(graph, config, is_async=True)
    asked = _Question(config, content, ignore, options.get("context"))
    graph_input, earlier = await _begin(thread, asked, interrupt_id)
    answer = _Answer(earlier)
    stream = graph.astream(
        graph_input,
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
        question = (await _begin(thread, asked, None))[0] if interrupt_id is None else None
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
    elif (texts := answer.saved_texts()) and (text := "".join(shown)) != (saved := "".join(texts)):
        # The graph has edited its answer, as a guardrail does, or has streamed calls that it doesn't save.
        if unseen := remainder(saved, text) or ("" if texts[-1] in text else texts[-1]):
            yield unseen
        if current_job(None) is not None:
            cast("Any", current.get()).corrected_text = text + unseen, saved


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
        self.check(message, has_ended=False)
        # A chat's retry may differ, for example in the documents that it has retrieved for the prompt.
        if self._inputs is not None and not self._call.entry.is_serial:
            message.response_metadata[_INPUTS] = self._inputs.stored
        return message

    def check(self, saved: BaseMessage, *, has_ended: bool) -> None:
        """Block the job if the message that began its turn stands for another request."""
        if self._inputs is None:
            return
        first = _seen.setdefault(self._call.steps, {}).setdefault(saved.id, self._inputs)
        if has_ended and first is not self._inputs:
            block("a second turn in a thread would get the first one's answer", "submit a job for each turn")
        self._inputs.check(saved.response_metadata.get(_INPUTS, first.stored))


class _Answer(RequestGuard):
    """What the user has seen of a turn. States replay the saved messages, and tokens run ahead of them."""

    def __init__(self, earlier: frozenset[str]) -> None:
        super().__init__()
        self._earlier = earlier
        self.is_paused = False
        # The messages of the turn, in each graph that shares them. A tool's own agent doesn't.
        self._messages: dict[tuple[str, ...], list[BaseMessage]] = {(): []}
        # The ids of the messages that are shown completely.
        self._known: set[str | None] = set()
        # Once the question is gone, these messages mark a subgraph as part of the chat.
        self._shared: set[str] = set()
        # Parallel requests would mix their words, so only one is live. The others appear once they are saved.
        self._live: str | None = None
        self._held: set[str | None] = set()
        # Those that the graph itself has saved at some point, unlike a subgraph.
        self._saved: set[str] = set()
        self._partial: dict[str | None, str] = {}
        self._tool_results: list[BaseMessage] = []
        # The id of the message that each request streams, and those that have failed.
        self._streamed: dict[UUID, str | None] = {}
        self._failed: set[str | None] = set()

    def must_restart(self) -> bool:
        """Whether the job's reader has seen text that a fallback or a node's retry policy is replacing."""
        return not self._failed.isdisjoint(self._partial) and current_job(None) is not None

    def saved_texts(self) -> list[str]:
        """The texts of the turn in the latest state. Empty if the graph keeps no answers."""
        messages = self._messages[()]
        is_removed = question_indexes(messages) and not self._saved <= ids_of(messages)
        texts = [str(it.text) for it in messages if isinstance(it, AIMessage) and it.text]
        return texts or ([""] if is_removed else [])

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
            or chunk.id in self._held
        ):
            return ""
        if self._live not in (None, chunk.id) and self._live not in self._failed:
            if chunk.text:
                self._held.add(chunk.id)
            return ""
        if chunk.text or chunk.id == self._live:
            self._live = None if chunk.chunk_position == "last" else chunk.id
        self._partial[chunk.id] = self._partial.get(chunk.id, "") + chunk.text
        return str(chunk.text)

    def add_state(self, namespace: tuple[str, ...], state: Any) -> str:
        """The text of a state that the user hasn't seen."""
        self.is_paused |= isinstance(state, dict) and "__interrupt__" in state
        messages = messages_of(state)
        questions = [it for it in question_indexes(messages) if messages[it].id not in self._earlier]
        if questions:
            messages = messages[questions[-1] :]
        elif namespace in self._messages or not self._shared.isdisjoint(ids_of(messages)):
            # The graph has removed the question, as a summary does.
            messages = [it for it in messages if getattr(it, "id", None) not in self._earlier]
            self._shared |= ids_of(messages)
        else:
            return ""
        if not namespace or self._live in ids_of(messages):
            self._live = None
        text = ""
        for message in () if self._live else messages:
            if isinstance(message, AIMessage) and message.id not in self._known:
                self._known.add(message.id)
                # A node may copy the model's text into a new message, and add to it.
                copied = max((it for it in self._partial.values() if message.text.startswith(it)), default="")
                text += remainder(message.text, self._partial.pop(message.id, copied))
        if not namespace:
            # The step is over, so whatever isn't in this state is not meant to be saved.
            self._messages, self._partial = {}, {}
            self._saved |= ids_of([it for it in messages if isinstance(it, AIMessage)])
        self._messages[namespace] = messages
        return text

    def unsaved(self, saved: list[BaseMessage]) -> list[BaseMessage]:
        """The messages to add to a stopped turn: those of subgraphs, tool results and partial answers."""
        ids = {message.id for message in saved}
        nested = (it for namespace, messages in self._messages.items() if namespace for it in messages)
        added = with_results(saved, {it.id: it for it in nested if it.id not in ids}.values())
        added += missing_results(saved + added, self._tool_results)
        ids |= self._failed
        return added + [
            AIMessage(text, id=it) for it, text in self._partial.items() if text and it not in ids
        ]


async def _begin(thread: Thread, question: _Question, interrupt_id: str | None) -> tuple[Any, frozenset[str]]:
    """The graph's input, and the ids of the messages that are older than the turn."""
    _refuse_breakpoints(thread.graph)
    split_tool_nodes(thread.graph)
    if current_job(None) is not None:
        cast("Any", current.get()).steps.is_graph_turn = True
    latest = await thread.state()
    start = await thread.start(latest)
    turn = start.question.id if start.question else None
    if interrupt_id is not None:
        await follow_turn(thread, turn, is_resumed=True)
        return await resume_input(thread, latest, turn, interrupt_id, question.content), start.earlier
    # `latest` includes the writes of an unfinished step. A new input drops them, and starts from `saved`.
    saved = await thread.state(latest.config) if latest.tasks else latest
    own = f"{TURN}{turn_key()}/"
    # A graph at its start has the input of a later turn.
    if start.question and (turn or "").startswith(own) and START not in saved.next:
        question.check(start.question, has_ended=not saved.next)
        await follow_turn(thread, turn, is_resumed=True)
        return None, start.earlier
    messages = messages_of(saved.values)
    added = await thread.unfinished(latest, messages)
    removed: list[BaseMessage] = []
    for first, end in pairwise([*question_indexes(messages), len(messages)]):
        if messages[first].id.startswith(own):
            # The job is retried after other turns, so its own turn moves to the end.
            removed = [RemoveMessage(id=message.id) for message in messages[first:end]]
            added = added if end < len(messages) else []
    message = question.message(f"{own}{uuid4().hex[:8]}")
    await follow_turn(thread, message.id, is_resumed=False)
    return {"messages": [*removed, *added, message]}, ids_of(messages + added)
