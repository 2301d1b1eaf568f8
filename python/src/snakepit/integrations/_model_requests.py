"""Checks the requests of LangChain's chat models in jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, cast
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import BaseChatModel
from langchain_core.tracers.context import register_configure_hook

from snakepit._running import StopRequest, current
from snakepit._tools._durable import mark_final
from snakepit._tools._hang_up import Abandoned, hang_up_on_stop, stop_scope
from snakepit.integrations._providers import IncompleteStream, check_finish_reason, mark_retry

# Their APIs end every stream with a marker. LangChain doesn't require it behind a gateway, or before 1.9.3.
PROVIDERS_WITH_END: Final = ("anthropic", "azure", "openai")


@dataclass(slots=True)
class _Request:
    is_known: bool
    needs_end: bool
    stop: StopRequest | None
    stop_watching: Callable[[], None] | None
    is_streamed: bool = False


class RequestGuard(BaseCallbackHandler):
    """Fails a stream that lacks its end, classifies a provider's errors, and ends requests on a stop."""

    raise_error = True
    run_inline = True

    def __init__(self) -> None:
        self._requests: dict[UUID, _Request] = {}
        # The LangGraph task of each run.
        self._tasks: dict[UUID, str | None] = {}
        self._tasks_at_token_limit: set[str | None] = set()

    def on_chain_start(self, *_: Any, run_id: UUID, metadata: Any = None, **__: Any) -> None:
        """Note the task."""
        self._tasks[run_id] = (metadata or {}).get("langgraph_checkpoint_ns")

    def on_chain_error(self, error: BaseException, *, run_id: UUID, **_: Any) -> None:
        """Fail the job if another attempt would be wasted."""
        is_unparsed = isinstance(error, ValueError) or type(error).__name__.startswith("StructuredOutput")
        if is_unparsed and self._tasks.get(run_id) in self._tasks_at_token_limit:
            mark_final(error)

    def on_chat_model_start(
        self, serialized: Any, messages: Any, *, run_id: UUID, metadata: Any = None, **_: Any
    ) -> None:
        """Begin to watch a request."""
        del messages
        self.on_chain_start(run_id=run_id, metadata=metadata)
        stop, stop_watching = stop_scope.get(), None
        if stop is not None and asyncio._get_running_loop() is None:
            # Cancellation doesn't reach the threads on which LangGraph runs sync nodes.
            _raise_if_stopped(stop)
            stop_watching = hang_up_on_stop(stop, BaseChatModel.__module__)
        elif stop is not None and stop.is_set:
            # This request is part of a cancelled task's cleanup.
            stop = None
        settings: Any = (serialized or {}).get("kwargs")
        is_known = settings is not None and (metadata or {}).get("ls_provider") in PROVIDERS_WITH_END
        needs_end = is_known and settings.get("require_finish_signal") is not False
        self._requests[run_id] = _Request(is_known, needs_end, stop, stop_watching)

    def on_llm_new_token(self, token: Any, *, run_id: UUID, **_: Any) -> None:
        """Note that the response is a stream, and end one that has outlived a stop."""
        del token
        if (request := self._requests.get(run_id)) is None:
            return
        request.is_streamed = True
        if request.stop is None or not request.stop.is_set:
            return
        # An exception from here leaves Anthropic's connection open, so it is the last resort.
        if asyncio._get_running_loop() and (task := asyncio.current_task()):
            # On Python 3.11, langchain-openai loses a cancellation that arrives together with a token.
            if task.cancelling():
                task.cancel()
        elif not request.is_known:
            raise Abandoned

    def on_llm_end(self, response: Any, *, run_id: UUID, **_: Any) -> None:
        """Keep a partial response from reaching its node."""
        if request := self._end(run_id):
            _raise_if_stopped(request.stop)
            try:
                for generation in response.generations[0][:1]:
                    end = _check_end(generation.message, needs_end=request.needs_end and request.is_streamed)
                    if end in ("length", "max_tokens", "incomplete"):
                        self._tasks_at_token_limit.add(self._tasks[run_id])
            except Exception:
                self.on_failed_request(run_id)
                raise

    def on_llm_error(self, error: BaseException, *, run_id: UUID, **_: Any) -> None:
        """Mark the error for the worker. A fallback or the node may still handle it."""
        self._end(run_id)
        self.on_failed_request(run_id)
        mark_retry(error)

    def on_failed_request(self, run_id: UUID) -> None:
        """Called when a request has ended without a whole response."""

    def _end(self, run_id: UUID) -> _Request | None:
        request = self._requests.pop(run_id, None)
        if request is not None and request.stop_watching is not None:
            request.stop_watching()
        return request


class _GuardInJobs:
    """LangChain adds the handler in a context variable to each run that has none of that class."""

    def get(self) -> RequestGuard | None:
        call = current.get()
        return None if call is None or call.job is None else RequestGuard()


register_configure_hook(cast("ContextVar[Any]", _GuardInJobs()), inheritable=True, handle_class=RequestGuard)


def _raise_if_stopped(stop: StopRequest | None) -> None:
    if stop is not None and stop.is_set:
        raise Abandoned


def _check_end(message: Any, *, needs_end: bool) -> object:
    """Returns the end marker. Chat Completions, Anthropic's Messages and Responses each have their own."""
    found = message.response_metadata
    check_finish_reason(reason := found.get("finish_reason") or found.get("stop_reason"))
    if needs_end and not reason and found.get("status") not in ("completed", "incomplete"):
        raise IncompleteStream("create the model with require_finish_signal=False")
    return reason or found.get("status")
