"""The runner for workflows and other jobs."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable, Collection, Iterator, Sequence
from datetime import timedelta
from typing import Any, Final

from agents import Agent, Runner, RunResult, exceptions

from snakepit._running import current, workflow_body, workflow_step
from snakepit._tools._durable import current_job, mark_final, require_workflow
from snakepit.errors import Invalid
from snakepit.integrations._openai_agents import watcher
from snakepit.integrations._openai_agents.runs import Settings

# With a retry, the model could run past its limit, or get past a guardrail that misses once.
_REFUSALS: Final = (
    exceptions.MaxTurnsExceeded,
    exceptions.InputGuardrailTripwireTriggered,
    exceptions.OutputGuardrailTripwireTriggered,
    exceptions.ToolInputGuardrailTripwireTriggered,
    exceptions.ToolOutputGuardrailTripwireTriggered,
)


class SnakepitRunner:
    """Runs an agent like `Runner.run`, but makes each model request and each tool call a `step` of the job.

    That includes handoffs, sub-agents, MCP tools, and the reads and writes of a `session`. A later attempt
    replays them, so usage and `last_response_id` are those of a plain run. A tool runs at least once, and
    its `tool_call_id` is the same in every attempt. Hooks, guardrails and instructions run in every attempt,
    and they see copies of your agents.

    The job waits for a busy provider without using retries, and is blocked after a day. It is also blocked
    if a tool changes the context, or if a stored answer belongs to another history or context.

    In a workflow, `Job.stop` ends the run with `CancelledError`, tracing is off, and the runner connects to
    MCP servers itself. In another job, wrap the run in `until_stopped`.

    - `on_text`: makes the model stream, and gets its text, except that of sub-agents and replays. It runs
      inside the step, so in a workflow it can call `AsyncSession.emit`.
    - `by`, `timeout_s`, `exclude_submitter`: in a workflow, ask a question for each call that needs approval,
      as with `AsyncSession.ask`. Its value has the keys `tool` and `arguments`. Only True approves, and a
      timeout rejects. Without `by`, the result has the `interruptions`.
    - `ignore`: parts that may differ in a replay: `history`, `context`, or a field such as `context.cache`.
    - `inline`: the names of tools that run in every attempt, and call steps themselves. A workflow needs this
      for a tool that calls `Runner.run` on an agent with tools. Those from `as_tool` don't need it.
    - `require_stream_end`: pass False for a provider that never marks the end of its streams.
    """

    def __init__(
        self,
        *,
        on_text: Callable[[str], object] | None = None,
        by: str | Sequence[str] | None = None,
        timeout_s: float | timedelta | None = None,
        exclude_submitter: bool = False,
        ignore: Collection[str] = (),
        inline: Collection[str] = (),
        require_stream_end: bool = True,
    ) -> None:
        if (by is None) != (timeout_s is None):
            raise Invalid("an approval needs an approver and a deadline", hint="pass both by and timeout_s")
        self._on_text = on_text
        self._question = by and {"by": by, "timeout_s": timeout_s, "exclude_submitter": exclude_submitter}
        ignore, inline = ({it} if isinstance(it, str) else set(it) for it in (ignore, inline))
        self._options: Any = {"ignore": ignore, "inline": inline, "require_stream_end": require_stream_end}

    async def run(self, agent: Agent[Any], input: Any, **options: Any) -> RunResult:  # noqa: A002
        """Run an agent. `options` go to `Runner.run`. Outside a job, nothing is recorded."""
        if self._question:
            require_workflow("an approver")
        settings = Settings(**self._options)
        is_recorded = current_job(None) is not None and workflow_step.get() is None
        run = watcher.new_run(settings, input, options, is_recorded=is_recorded)
        run.on_text = self._on_text
        body: Any = workflow_body.get()
        with body.stop_scope() if body else contextlib.nullcontext(), judging_errors(settings):
            while True:
                with watcher.starting(run, agent, options) as (adapted, own_options):
                    result = await Runner.run(adapted, input, **own_options)
                if not (result.interruptions and self._question):
                    return result
                input = await self._decide(result)  # noqa: A001
                options.pop("context", None)

    async def _decide(self, result: RunResult) -> Any:
        """Ask about all pending calls at once, and return the state from which the run goes on."""
        call: Any = current.get()
        question: Any = self._question
        state = result.to_state()
        pending = state.get_interruptions()
        asks = (
            call.async_session.ask(describe(it.name, it.arguments), default=False, **question)
            for it in pending
        )
        for item, answer in zip(pending, await asyncio.gather(*asks), strict=True):
            (state.approve if answer.value is True else state.reject)(item)
        return state


def describe(name: str | None, arguments: str | None) -> dict[str, Any]:
    """What an approver sees of a call."""
    with contextlib.suppress(ValueError):
        return {"tool": name, "arguments": json.loads(arguments or "{}")}
    return {"tool": name, "arguments": arguments}


@contextlib.contextmanager
def judging_errors(settings: Settings) -> Iterator[None]:
    """Tell the job how to go on: mark refusals as final, and unwrap the provider's error of a sub-agent."""
    try:
        yield
    except _REFUSALS as refusal:
        mark_final(refusal)
        raise
    except Exception as error:
        if isinstance(error, exceptions.ModelBehaviorError) and settings.is_at_token_limit:
            mark_final(error)
        if settings.failure is None:
            raise
        raise settings.failure from settings.failure.__cause__
