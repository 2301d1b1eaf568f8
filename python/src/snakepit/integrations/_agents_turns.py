"""Runs one turn of an OpenAI Agents SDK chat, or continues it from the items of earlier attempts."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import json
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from typing import Any, Final

from agents import Agent, InputGuardrailTripwireTriggered, ItemHelpers, ModelBehaviorError, RunHooks, Runner
from agents.run import DEFAULT_MAX_TURNS

from snakepit._tools._durable import mark_final
from snakepit._tools._until_stopped import until_stopped
from snakepit.errors import Invalid, SnakepitError
from snakepit.integrations._approvals import pause
from snakepit.integrations._call_keys import Ended, Requested, run_call_async
from snakepit.integrations._job_turn import INTERRUPTED, is_stopped, remainder, turn_key
from snakepit.integrations._openai_agents import skills, watcher
from snakepit.integrations._openai_agents.runner import describe, judging_errors
from snakepit.integrations._openai_agents.runs import Run, Settings
from snakepit.integrations._run_inputs import digest
from snakepit.integrations._unanswered import OMISSION, Abridger, Role, unanswered
from snakepit.worker._jobs._steps import step

_REJECTED: Final = "Tool execution was not approved."
# The outputs of a call that was interrupted, or that has raised an exception or timed out.
_FAILURE: Final = re.compile(rf"{INTERRUPTED}|An error occurred while running the tool|Tool '.*' timed out")


async def stream_turn(
    agent: Agent[Any],
    session: Any,
    content: Any,
    *,
    interrupt_id: str | None = None,
    require_stream_end: bool = True,
    **options: Any,
) -> AsyncGenerator[str]:
    """Answer a user's message in a `SnakepitSession`, and yield the text of the answer.

    A later attempt of the current job yields the saved text first, and continues after the finished tool
    calls, including those of sub-agents. After `Job.stop`, the stream ends and the partial answer is saved.
    Each job runs one turn of a session. `content` is a string or a list of input parts, and `options` go to
    `Runner.run_streamed`.

    If a function tool needs approval, the job's result is ``{"text": …, "interrupts": [{"id": …, "value":
    {"tool": …, "arguments": …}}]}``. Another job continues the turn with that `interrupt_id`, and approves
    if `content` is True. It raises Invalid if the call is no longer pending.

    The job waits for a busy provider without using retries. A stream without an end marker fails the attempt,
    unless you pass ``require_stream_end=False``.

    If an input guardrail trips, later turns send a note instead of that question. The session keeps it.
    """
    key = turn_key()
    waiting: list[int] = []
    if interrupt_id is not None:
        key, waiting = interrupt_id.rpartition("/")[0], await _find_waiting_calls(session, interrupt_id)
    turn = _Turn(session, await session._connection.run(session._begin_turn(key)))
    question = {"role": "user", "content": content}
    if shown := turn.text():
        yield shown
    if turn.items and turn.items[-1].get("role") == "assistant" and not _open_calls(turn.items):
        return
    settings = Settings(require_stream_end=require_stream_end, is_turn=True)
    run = Run(settings=settings, is_recorded=False, on_sub_agent=turn.keep_call)
    run.run_call = lambda call_id, tool: run_call_async(call_id, turn.calls(), tool, turn.records)
    run.abridger = _Items(turn.items[0] if turn.items else question)
    if interrupt_id is not None:
        run.approved_id = await turn.decide(int(interrupt_id.rpartition("/")[2]), is_approved=content is True)
    run.resumed_calls = await turn.resume_calls(waiting)
    deltas: Any = until_stopped(turn.run(run, agent, question, options))
    try:
        async with aclosing(deltas):
            async for delta in deltas:
                shown += delta
                yield delta
    except InputGuardrailTripwireTriggered:
        if len(turn.items) == 1:
            with suppress(SnakepitError):
                await session._connection.run(session._block_question(key, _digest(key, turn.items[0])))
        raise
    if is_stopped():
        await turn.add_items(turn.round if turn.items else [question])
        await turn.answer_calls(_open_calls(turn.items).values(), INTERRUPTED)
        if partial := remainder(shown, turn.text()):
            await turn.add_items([{"role": "assistant", "content": partial}])
    await turn.save(len(turn.items))
    if unseen := remainder(turn.text(), shown):
        yield unseen
    if pending := {index: it for index, it in _open_calls(turn.items).items() if it["call_id"] in turn.asked}:
        values = ((f"{key}/{index}", describe(it["name"], it["arguments"])) for index, it in pending.items())
        pause(turn.text(), values)


async def _find_waiting_calls(session: Any, interrupt_id: str) -> list[int]:
    """The positions of the calls that were waiting for approval when the job first ran."""

    async def resume(interrupt_id: str) -> list[int]:
        key, items = await session._connection.run(session._last_turn())
        waiting = list(_open_calls(items))
        if interrupt_id not in (f"{key}/{index}" for index in waiting):
            hint = "the result of the turn's latest job has the pending ones"
            raise mark_final(Invalid("the interrupt is no longer pending", hint=hint))
        return waiting

    return await step(resume, name="resume", each_call=True)(interrupt_id)


async def _is_kept(index: int, call_id: str, *, keep: bool = False) -> bool:
    """Whether a later attempt runs this open call again. With `keep`, it will."""

    async def kept(index: int, call_id: str) -> bool:  # noqa: ARG001
        if not keep:
            raise LookupError
        return True

    with suppress(LookupError):
        return await step(kept, name="keep call", each_call=False)(index, call_id)
    return False


class _RoundEndedError(Exception):
    """Ends a run before its next request."""


class _Turn:
    """The session that the runner sees during a turn.

    The SDK saves a round, which is a model response with its tool results, when its last tool has finished.
    This class saves the earlier results as they arrive, and skips them when the SDK saves the round.

    A saved message at the end marks the turn as finished. But the SDK also adds one that only reports
    progress, or whose output guardrail has crashed. So such a message waits for the next items or the end.
    """

    def __init__(self, session: Any, items: list[Any]) -> None:
        self.items = items
        self._saved = len(items)
        self._write_error: Exception | None = None
        # The latest round if it calls tools, and its position in `items`.
        self.round: list[Any] = []
        self._round_start = len(items)
        # Whether the running agent only repeats the calls of a saved round.
        self._is_resuming = False
        # The ids of the calls that need approval.
        self.asked: set[str | None] = set()
        # Writes that precede the next results. Inside a tool, a stop or its timeout could lose its result.
        self.records: list[Callable[[], Awaitable[None]]] = []
        self._session = session
        self._lock = asyncio.Lock()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    async def get_items(self, limit: int | None = None) -> list[Any]:
        """The history for the model, without the unanswered questions that a guardrail has blocked."""
        items = _without_lone_reasoning(await self._session.get_items(limit))
        roles: list[Role] = [*map(_role, items), None if self.items else "question"]
        if questions := [items[index] for index in unanswered(roles) if roles[index] == "question"]:
            blocked = await self._session._connection.run(self._session._blocked_questions())
            for question in questions:
                if any(_digest(key, question) == stored for key, stored in blocked):
                    question["content"] = OMISSION
        return items

    async def add_items(self, items: list[Any]) -> None:
        """Add the items that the current round lacks, and save all but a closing message."""
        known = set(map(_key, self.items[self._round_start :]))
        self.items += [item for item in items if _key(item) not in known]
        end = len(self.items)
        if not _open_calls(self.items):
            while end and _is_part_of_message(self.items[end - 1]):
                end -= 1
        await self.save(end)

    async def save(self, end: int) -> None:
        """Write the items up to this position. The write completes even if this task is cancelled.

        The SDK continues after an error inside a tool. But only the next attempt can tell whether a failed
        write took effect, so later writes fail too.
        """
        async with self._lock:
            if self._write_error is not None:
                raise self._write_error
            while self.records:
                await self.records.pop()()
            new, self._saved = self.items[self._saved : end], max(self._saved, end)
            try:
                await self._session.add_items(new)
            except Exception as error:
                self._write_error = error
                raise

    async def answer_calls(self, calls: Iterable[Any], text: str) -> None:
        """Providers reject a history in which a call has no output."""
        output = {"type": "function_call_output", "output": text}
        await self.add_items([output | {"call_id": call["call_id"]} for call in calls])

    async def keep_call(self, call_id: str) -> None:
        """Save the round, and have later attempts continue this call instead of reporting an interruption."""
        await self.add_items(self.round)
        for index, call in _open_calls(self.items).items():
            if call["call_id"] == call_id:
                await _is_kept(index, call_id, keep=True)

    async def decide(self, index: int, *, is_approved: bool) -> str:
        """Answer the call at this position, unless an earlier attempt has. Returns its id if it may run."""
        if (call := _open_calls(self.items).get(index)) is not None:
            if is_approved:
                return str(call["call_id"])
            await self.answer_calls([call], _REJECTED)
        return ""

    async def resume_calls(self, waiting: list[int]) -> list[Any]:
        """The open calls that run a sub-agent or wait for approval. The others count as interrupted."""
        calls = _open_calls(self.items)
        kept = [
            index for index, it in calls.items() if index in waiting or await _is_kept(index, it["call_id"])
        ]
        await self.answer_calls((it for index, it in calls.items() if index not in kept), INTERRUPTED)
        self.round, self._round_start = [calls[index] for index in kept], min(kept, default=len(self.items))
        return self.round.copy()

    def calls(self) -> Iterator[Requested | Ended]:
        """The function calls so far, and their results."""
        known = set(map(_key, self.items[self._round_start :]))
        for item in self.items + [it for it in self.round if _key(it) not in known]:
            if item.get("type") == "function_call":
                yield Requested(item["call_id"], item["name"], describe("", item["arguments"]))
            elif item.get("type") == "function_call_output":
                output = item["output"]
                yield Ended(item["call_id"], isinstance(output, str) and bool(_FAILURE.match(output)))

    def text(self) -> str:
        """The saved text of the answer."""
        contents = (item["content"] for item in self.items if item.get("role") == "assistant")
        parts = (part for it in contents for part in ([{"text": it}] if isinstance(it, str) else it))
        return "".join(part.get("text") or "" for part in parts)

    async def run(self, run: Run, agent: Agent[Any], question: Any, options: Any) -> AsyncGenerator[str]:
        """Run the agent, and yield its tokens.

        After a resumed round, a new run reads the history again. There, the round has its original order,
        which providers require of the calls that follow a reasoning item.
        """
        next_run = dataclasses.replace(run, resumed_calls=[], approved_id="")
        for each in (run, next_run):
            tokens = self._run_once(each, agent, question, options)
            with suppress(_RoundEndedError):
                async with aclosing(tokens):
                    async for token in tokens:
                        yield token
                return

    async def _run_once(
        self, run: Run, agent: Agent[Any], question: Any, options: Any
    ) -> AsyncGenerator[str]:
        self._is_resuming = bool(run.resumed_calls)
        run.skill_reads = [it for it in self.items if it.get("name") == skills.READER and "arguments" in it]
        options = options | {"session": self, "hooks": self._hooks(options.get("hooks") or RunHooks(), run)}
        if not self._is_resuming and (limit := options.get("max_turns", DEFAULT_MAX_TURNS)) is not None:
            options["max_turns"] = max(0, limit - _count_rounds(self.items))
        with watcher.starting(run, _after_handoffs(agent, self.items), options) as (adapted, own_options):
            if self.items:
                adapted.input_guardrails = [*map(_for_question, agent.input_guardrails)]
                run.config.input_guardrails = [*map(_for_question, run.config.input_guardrails or ())]
            result = Runner.run_streamed(adapted, [] if self.items else [question], **own_options)
        events: Any = result.stream_events()
        try:
            with judging_errors(run.settings):
                async for event in events:
                    if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                        yield event.data.delta
        finally:
            # Closing the stream alone would wait for the whole run.
            result.cancel()
            await events.aclose()
        if reason := getattr(result, "checkpoint_reason", None):
            raise mark_final(ModelBehaviorError(f"the model has paused without an answer: {reason}"))
        self.asked = {it.call_id for it in result.interruptions}
        if self.asked:
            # A handoff of the same round waits too.
            waiting = [call["call_id"] for call in _open_calls(self.round).values()]
            if watcher.is_sandboxed(result.last_agent):
                raise mark_final(Invalid("stream_turn can't ask for the approvals of a SandboxAgent"))
            if not self.asked.issubset(waiting):
                problem = "stream_turn can ask for a tool's approval only if it is the agent's own function"
                raise mark_final(Invalid(problem, hint="run this agent with SnakepitRunner in a workflow"))
            for call_id in waiting:
                await self.keep_call(call_id)
        elif self.items[-1].get("type") == "function_call_output":
            # With `tool_use_behavior`, a tool gives the answer. As a message, it marks the turn as finished.
            await self.add_items([{"role": "assistant", "content": str(result.final_output)}])

    def _hooks(self, given: Any, run: Run) -> Any:
        """The caller's hooks, plus those that record the round."""

        async def on_llm_start(*arguments: Any) -> None:
            if not self._is_resuming:
                await given.on_llm_start(*arguments)
            elif not run.resumed_calls:
                raise _RoundEndedError

        async def on_llm_end(context: Any, agent: Any, response: Any) -> None:
            if not self._is_resuming:
                items = response.to_input_items()
                self.round, self._round_start = items if _open_calls(items) else [], len(self.items)
                await given.on_llm_end(context, agent, response)

        async def on_tool_end(context: Any, agent: Any, tool: Any, result: Any) -> None:
            # Only the SDK can encode the output of a tool that has an output schema.
            if getattr(context, "tool_call", None) and not getattr(tool, "output_json_schema", None):
                self.round.append(ItemHelpers.tool_call_output_item(context.tool_call, result))
                if _open_calls(self.round):
                    await self.add_items(self.round)
            await given.on_tool_end(context, agent, tool, result)

        hooks: Any = RunHooks()
        vars(hooks).update({name: getattr(given, name) for name in dir(hooks) if name.startswith("on_")})
        hooks.on_llm_start, hooks.on_llm_end, hooks.on_tool_end = on_llm_start, on_llm_end, on_tool_end
        return hooks


class _Items(Abridger[Any]):
    """The input of a turn's requests. A filter may add messages after the turn's question."""

    def __init__(self, question: Any) -> None:
        self._content = question.get("content")

    def find(self, items: Sequence[Any]) -> dict[int, Any]:
        ends = (index + 1 for index, it in enumerate(items) if it.get("content") == self._content)
        found = unanswered(map(_role, items[: max(ends, default=0)]))
        return {index: items[index][_content_field(items[index])] for index in found}

    def replace(self, item: Any, text: str) -> Any:
        return item | {_content_field(item): text}


def _role(item: Any) -> Role:
    if item.get("type") == "function_call_output":
        return "input"
    if item.get("role") == "user":
        return "question"
    return None if item.get("role") in ("system", "developer") else "answer"


def _is_part_of_message(item: Any) -> bool:
    """Providers reject a reasoning item without the item that follows it."""
    return bool(item.get("role") == "assistant" or item.get("type") == "reasoning")


def _without_lone_reasoning(items: list[Any]) -> list[Any]:
    """A response can end after its reasoning, and providers then reject every request that has it."""
    kept: list[Any] = []
    for item in reversed(items):
        if item.get("type") != "reasoning" or (kept and _role(kept[-1]) == "answer"):
            kept.append(item)
    return kept[::-1]


def _content_field(item: Any) -> str:
    return "output" if "output" in item else "content"


def _digest(salt: str, question: Any) -> str:
    return digest((salt, json.dumps(question.get("content"), sort_keys=True, default=str)))


def _key(item: Any) -> tuple[Any, Any]:
    """Identifies an item within one round."""
    return item.get("type"), item.get("call_id") or item.get("id") or repr(item)


def _open_calls(items: list[Any]) -> dict[int, Any]:
    """The function calls without an output, by position. Some providers reuse ids, so the last counts."""
    last = {item["call_id"]: index for index, item in enumerate(items) if "call_id" in item}
    return {index: items[index] for index in sorted(last.values()) if items[index]["type"] == "function_call"}


def _count_rounds(items: list[Any]) -> int:
    """How many responses have called tools."""
    groups = itertools.groupby(item.get("type", "").endswith("_output") for item in items)
    return sum(is_output for is_output, _ in groups)


def _for_question(guardrail: Any) -> Any:
    """An input guardrail for a turn that is continued. It sees the input with which the turn began."""

    def check(context: Any, agent: Agent[Any], items: Any) -> Any:
        questions = (index + 1 for index, item in enumerate(items) if item.get("role") == "user")
        return guardrail.guardrail_function(context, agent, items[: max(questions, default=None)])

    return dataclasses.replace(guardrail, guardrail_function=check, name=guardrail.get_name())


def _after_handoffs(agent: Agent[Any], items: list[Any]) -> Agent[Any]:
    """The agent that was in charge after these items."""
    for item in items:
        for handoff in agent.handoffs:
            # In older releases, a `Handoff` doesn't reveal its agent, so the model must hand off again.
            target = reference() if (reference := getattr(handoff, "_agent_ref", None)) else handoff
            if isinstance(target, Agent) and item.get("output") == json.dumps({"assistant": target.name}):
                agent = target
    return agent
