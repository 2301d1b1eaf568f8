"""Sends a request of a LangChain chat model again: after a wait for its provider, or with less input.

LangChain's callbacks can neither change nor repeat a request, and nodes often create their own models. So
this module wraps the four public methods through which every chat model is called.
"""

from __future__ import annotations

import asyncio
import functools
import sys
import traceback
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, Final, cast
from weakref import WeakKeyDictionary

from langchain_core.globals import get_llm_cache
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.prompt_values import ChatPromptValue
from langchain_core.runnables import RunnableBinding, RunnableWithFallbacks, ensure_config

from snakepit._running import current
from snakepit._tools._durable import current_job
from snakepit._tools._until_stopped import close, close_async
from snakepit.integrations._model_requests import PROVIDERS_WITH_END
from snakepit.integrations._unanswered import WHOLE, Abridger, Role, unanswered
from snakepit.integrations._waits_in_place import Waits

# The id of a question begins with this, and then has the idempotency key of its job.
TURN: Final = "turn:"
# A model with this tag leaves a busy provider's error to its caller.
_NO_WAIT: Final = "nowait"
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
                return send(request.model, messages, config, **options)
            request.waits.pause()

    return invoke


def _ainvoke(send: Any) -> Any:
    @functools.wraps(send)
    async def ainvoke(self: Any, input: Any, config: Any = None, **options: Any) -> Any:  # noqa: A002
        request = _Request(self, input, config, is_async=True)
        while True:
            with request as messages:
                return await send(request.model, messages, config, **options)
            await request.waits.pause_async()

    return ainvoke


def _stream(send: Any) -> Any:
    @functools.wraps(send)
    def stream(self: Any, input: Any, config: Any = None, **options: Any) -> Iterator[Any]:  # noqa: A002
        request = _Request(self, input, config, is_async=False)
        while True:
            with request as messages:
                chunks = send(request.model, messages, config, **options)
                try:
                    for chunk in chunks:
                        request.has_output = True
                        yield chunk
                finally:
                    close(chunks)
                return
            request.waits.pause()

    return stream


def _astream(send: Any) -> Any:
    @functools.wraps(send)
    async def astream(self: Any, input: Any, config: Any = None, **options: Any) -> AsyncIterator[Any]:  # noqa: A002
        request = _Request(self, input, config, is_async=True)
        while True:
            with request as messages:
                chunks = send(request.model, messages, config, **options)
                try:
                    async for chunk in chunks:
                        request.has_output = True
                        yield chunk
                finally:
                    await close_async(chunks)
                return
            await request.waits.pause_async()

    return astream


class _Request(Abridger[Any]):
    """As a context manager, it gives the input of one try, and swallows the error if another follows."""

    def __init__(self, model: BaseChatModel, given: Any, config: Any, *, is_async: bool) -> None:
        self.has_output = False
        self._is_async = is_async
        self._given, self._config = given, config
        self._call = cast("Any", current.get() if current_job(None) else None)
        self.model = _checking_before_cache(model) if self._call else model
        if self._call and (levels := _levels.get(self._call.steps)):
            self.level = levels.get(_name_of(model), WHOLE)
        self.waits = Waits()

    def find(self, items: Sequence[Any]) -> dict[int, Any]:
        return {index: items[index].content for index in unanswered(map(_role, items))}

    def replace(self, item: Any, text: str) -> Any:
        return item.model_copy(update={"content": text})

    def __enter__(self) -> Any:
        return (self.level != WHOLE and self.apply(self._messages())) or self._given

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        if error is None and self._call and self.level != WHOLE:
            _levels.setdefault(self._call.steps, {})[_name_of(self.model)] = self.level
        if not isinstance(error, Exception) or self.has_output or _IS_SETTLED in vars(error):
            return False
        if self.shorten_after(error, self._messages()) or (self._should_wait() and self.waits.plan(error)):
            return True
        if self.waits.count or self.find(self._messages()):
            vars(error)[_IS_SETTLED] = True
        return False

    def _messages(self) -> Sequence[Any]:
        messages = self._given.messages if isinstance(self._given, ChatPromptValue) else self._given
        return messages if isinstance(messages, list | tuple) else ()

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
        is_tagged = _NO_WAIT in (*config["tags"], *(self.model.tags or ()))
        return not (is_only_request or is_tagged or _FALLBACK_MIDDLEWARE in modules)


def _checking_before_cache(model: BaseChatModel) -> BaseChatModel:
    """`RequestGuard` sees a stream without its end only after it is cached, so a retry would get it again."""
    has_cache = get_llm_cache() is not None if model.cache is None else model.cache is not False
    is_unset = getattr(model, "require_finish_signal", False) is None
    if has_cache and is_unset and model._get_ls_params().get("ls_provider") in PROVIDERS_WITH_END:
        return model.model_copy(update={"require_finish_signal": True})
    return model


def _name_of(model: BaseChatModel) -> object:
    return type(model), model._get_ls_params().get("ls_model_name")


def _role(message: Any) -> Role:
    if isinstance(message, HumanMessage | ToolMessage):
        return "question" if (message.id or "").startswith(TURN) else "input"
    return "answer" if isinstance(message, AIMessage) else None
