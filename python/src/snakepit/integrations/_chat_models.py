"""Sends a request of a LangChain chat model again: after a wait for its provider, or with less input.

LangGraph can resume a node only from its beginning, so a node whose job is suspended would repeat its side
effects. LangChain's callbacks can neither change nor repeat a request, and nodes often create their own
models. So this module wraps the four public methods through which every chat model is called.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import sys
import time
import traceback
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, Final, cast
from weakref import WeakKeyDictionary

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.prompt_values import ChatPromptValue
from langchain_core.runnables import RunnableBinding, RunnableWithFallbacks, ensure_config

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import current
from snakepit._tools._durable import current_job
from snakepit._tools._hang_up import Abandoned, stop_scope
from snakepit._tools._until_stopped import close, close_async
from snakepit._values import _encoding
from snakepit.errors import SnakepitError
from snakepit.integrations._providers import classify
from snakepit.integrations._unanswered import WHOLE, Abridger, Role, unanswered
from snakepit.worker._jobs import _provider_waits
from snakepit.worker._jobs._steps import NAME_BYTES_MAX

# The id of a question begins with this, and then has the idempotency key of its job.
TURN: Final = "turn:"
# A model with this tag leaves a busy provider's error to its caller.
_NO_WAIT: Final = "nowait"
# The job keeps its slot while a request waits.
_WAIT_S_MAX: Final = 300
_POLL_S: Final = 0.1
# Set on an error that has had all its tries, because `stream` may call `invoke`.
_IS_SETTLED: Final = "snakepit_is_settled"
_FALLBACK_MIDDLEWARE: Final = "langchain.agents.middleware.model_fallback"
# For each attempt: the version of its history that each model has accepted, unless that is the whole one.
_levels: Final[WeakKeyDictionary[object, dict[object, int]]] = WeakKeyDictionary()


def wrap_chat_models() -> None:
    """Follow all requests from now on."""
    wrappers = {"invoke": _invoke, "ainvoke": _ainvoke, "stream": _stream, "astream": _astream}
    for name, wrapper in wrappers.items():
        setattr(BaseChatModel, name, wrapper(getattr(BaseChatModel, name)))
    in_order = vars(RunnableWithFallbacks)["runnables"].fget

    def runnables(self: Any) -> Iterator[Any]:
        *others, last = in_order(self)
        for other in others:
            # `with_config` would replace the tags or the configuration that it has.
            yield RunnableBinding(bound=other, config={"tags": [_NO_WAIT]}) if current_job(None) else other
        yield last

    RunnableWithFallbacks.runnables = property(runnables)  # type: ignore[method-assign,assignment]


def _invoke(send: Any) -> Any:
    @functools.wraps(send)
    def invoke(self: Any, input: Any, config: Any = None, **options: Any) -> Any:  # noqa: A002
        request = _Request(self, input, config, is_async=False)
        while True:
            with request as messages:
                return send(self, messages, config, **options)
            request.pause()

    return invoke


def _ainvoke(send: Any) -> Any:
    @functools.wraps(send)
    async def ainvoke(self: Any, input: Any, config: Any = None, **options: Any) -> Any:  # noqa: A002
        request = _Request(self, input, config, is_async=True)
        while True:
            with request as messages:
                return await send(self, messages, config, **options)
            await request.pause_async()

    return ainvoke


def _stream(send: Any) -> Any:
    @functools.wraps(send)
    def stream(self: Any, input: Any, config: Any = None, **options: Any) -> Iterator[Any]:  # noqa: A002
        request = _Request(self, input, config, is_async=False)
        while True:
            with request as messages:
                chunks = send(self, messages, config, **options)
                try:
                    for chunk in chunks:
                        request.has_output = True
                        yield chunk
                finally:
                    close(chunks)
                return
            request.pause()

    return stream


def _astream(send: Any) -> Any:
    @functools.wraps(send)
    async def astream(self: Any, input: Any, config: Any = None, **options: Any) -> AsyncIterator[Any]:  # noqa: A002
        request = _Request(self, input, config, is_async=True)
        while True:
            with request as messages:
                chunks = send(self, messages, config, **options)
                try:
                    async for chunk in chunks:
                        request.has_output = True
                        yield chunk
                finally:
                    await close_async(chunks)
                return
            await request.pause_async()

    return astream


class _Request(Abridger[Any]):
    """As a context manager, it gives the input of one try, and swallows the error if another follows."""

    def __init__(self, model: BaseChatModel, given: Any, config: Any, *, is_async: bool) -> None:
        self.has_output = False
        self._is_async = is_async
        self._model, self._given, self._config = model, given, config
        self._call = cast("Any", current.get() if current_job(None) else None)
        if self._call and (levels := _levels.get(self._call.steps)):
            self.level = levels.get(_name_of(model), WHOLE)
        self._busy: _provider_waits.ProviderBusy | None = None
        self._tries, self._waited_s, self._due = 0, 0.0, 0.0

    def find(self, items: Sequence[Any]) -> dict[int, Any]:
        return {index: items[index].content for index in unanswered(map(_role, items))}

    def replace(self, item: Any, text: str) -> Any:
        return item.model_copy(update={"content": text})

    def __enter__(self) -> Any:
        self._busy = None
        return (self.level != WHOLE and self.apply(self._messages())) or self._given

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        if error is None and self._call and self.level != WHOLE:
            _levels.setdefault(self._call.steps, {})[_name_of(self._model)] = self.level
        if not isinstance(error, Exception) or self.has_output or _IS_SETTLED in vars(error):
            return False
        if self.shorten_after(error, self._messages()) or self._plan_wait(error):
            return True
        if self._tries or self.find(self._messages()):
            vars(error)[_IS_SETTLED] = True
        return False

    def pause(self) -> None:
        """Nothing cancels a thread, so it watches for the end of its attempt."""
        if step := self._announcement():
            with contextlib.suppress(SnakepitError):
                self._call.callbacks.session(self._call)._sender.run(step)
        while left_s := self._next_sleep_s():
            time.sleep(left_s)

    async def pause_async(self) -> None:
        """See `pause`."""
        if step := self._announcement():
            with contextlib.suppress(SnakepitError):
                await self._call.callbacks.async_session(self._call)._sender.run(step)
        while left_s := self._next_sleep_s():  # noqa: ASYNC110
            await asyncio.sleep(left_s)

    def _messages(self) -> Sequence[Any]:
        messages = self._given.messages if isinstance(self._given, ChatPromptValue) else self._given
        return messages if isinstance(messages, list | tuple) else ()

    def _plan_wait(self, error: Exception) -> bool:
        call, verdict = self._call, classify(error)
        if call is None or verdict is None or verdict.action != "wait" or not self._should_wait():
            return False
        asked_ms = None if verdict.after_s is None else int(verdict.after_s * 1000)
        pause_s = _provider_waits.pause_ms(asked_ms, 1000, self._tries) / 1000
        self._waited_s += pause_s
        limits = call.entry.idle_timeout_s, call.deadline and call.deadline - time.monotonic()
        if self._waited_s > min([_WAIT_S_MAX, *(it / 2 for it in limits if it)]) or self._has_ended():
            return False
        self._tries += 1
        self._due = time.monotonic() + (0 if call.steps.skips_backoff else pause_s)
        self._busy = _provider_waits.ProviderBusy(verdict.after_s, verdict.status, verdict.message)
        return True

    def _should_wait(self) -> bool:
        """Not if a fallback can take over, or if the job can wait instead without repeating anything."""
        if not self._is_async and asyncio._get_running_loop() is not None:
            # The pause would hold up the worker's other jobs.
            return False
        config = ensure_config(self._config)
        metadata = config["metadata"]
        # The node of `create_agent` only sends the request, but one around a subgraph may have done more.
        is_only_request = (
            metadata.get("ls_integration") == "langchain_create_agent"
            and metadata.get("langgraph_node") == "model"
            and "|" not in metadata.get("langgraph_checkpoint_ns", "")
            and config["configurable"].get("__pregel_checkpointer")
        )
        modules = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(sys._getframe()))
        is_tagged = _NO_WAIT in (*config["tags"], *(self._model.tags or ()))
        return not (is_only_request or is_tagged or _FALLBACK_MIDDLEWARE in modules)

    def _announcement(self) -> Any:
        """A running job has no reason, so the name of a step shows why it waits."""
        # A workflow's journal has no place for it.
        if self._busy is None or self._tries > 1 or self._call.entry.is_workflow:
            return None
        reason = _provider_waits.waiting_reason(_provider_waits.answer_of([self._busy], self._call))
        name = reason.encode(errors="replace")[:NAME_BYTES_MAX]
        key = hashlib.sha256(name).digest()
        result = StepResult(value=_encoding.encode(None)[0])
        return self._call.steps.stored.put(key, name.decode(errors="ignore"), result)

    def _next_sleep_s(self) -> float:
        if self._busy is not None and self._has_ended():
            # `until_stopped` may not have noticed a stop yet, and would pass an ordinary exception on.
            raise Abandoned if (stop := stop_scope.get()) and stop.is_set else self._busy
        return max(0, min(_POLL_S, self._due - time.monotonic()))

    def _has_ended(self) -> bool:
        call = self._call
        return bool(call.stop_reason or call.requested_stop or call.stop_request.is_set)


def _name_of(model: BaseChatModel) -> object:
    return type(model), model._get_ls_params().get("ls_model_name")


def _role(message: Any) -> Role:
    if isinstance(message, HumanMessage | ToolMessage):
        return "question" if (message.id or "").startswith(TURN) else "input"
    return "answer" if isinstance(message, AIMessage) else None
