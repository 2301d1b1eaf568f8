"""Keeps input that no model has accepted from failing every later turn of a chat, in any framework.

A turn that fails or is stopped can end with such input, for example a result that exceeds the context window,
or a file of an unsupported type. An error doesn't tell whether that input is at fault, but a request without
it does. So each turn sends the whole history first, and only a refusal is followed by shorter versions of the
request. The stored history never changes.
"""

from __future__ import annotations

import re
import traceback
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any, Final, Generic, Literal, TypeVar

from snakepit.integrations._providers import StreamFailure, classify

T = TypeVar("T")
# A question begins a turn. Other input is a tool's result, or a message that the program adds.
Role = Literal["question", "input", "answer"] | None

WHOLE, ABRIDGED, OMITTED = range(3)
OMISSION: Final = "[This is omitted, because a request with it was refused.]"
_CHARS_MAX: Final = 10_000
_CUT: Final = "[Files and any further text are omitted, because this turn got no answer.]"
# The classes of temporary errors that have no status.
_TEMPORARY: Final = re.compile(r"Connect|IncompleteStream|JSONDecode|OSError|RetryLater|Timeout|Transport")
# LangChain's callbacks and OpenAI's parsers that get a response, or a part of one.
_RESPONSE_READERS: Final = frozenset(
    (
        "on_llm_new_token",
        "on_llm_end",
        "parse_chat_completion",
        "parse_text",
        "_accumulate_chunk",
        "_build_events",
    )
)


def unanswered(roles: Iterable[Role]) -> list[int]:
    """The positions of the input that is followed by a new turn instead of an answer."""
    found: list[int] = []
    pending: list[int] = []
    for index, role in enumerate(roles):
        if role == "question":
            found += pending
            pending = [index]
        elif role == "input":
            pending.append(index)
        elif role == "answer":
            pending = []
    return found


class Abridger(ABC, Generic[T]):
    """Makes the versions of a request. A subclass knows the items of one framework's history."""

    level = WHOLE
    _recipient: object = None

    @abstractmethod
    def find(self, items: Sequence[T]) -> dict[int, Any]:
        """The content of each unanswered input, by position. It is a text or a list of parts."""

    @abstractmethod
    def replace(self, item: T, text: str) -> T:
        """A copy of an item with other content."""

    def address(self, model: object) -> None:
        """Name the model of the next request. It may accept what another one has refused."""
        if model != self._recipient:
            self._recipient, self.level = model, WHOLE

    def apply(self, items: Sequence[T]) -> list[T]:
        """The items to send."""
        texts = self._texts(items)
        return [self.replace(it, texts[index]) if index in texts else it for index, it in enumerate(items)]

    def shorten_after(self, error: Exception, items: Sequence[T]) -> bool:
        """After a failed request, move on to its next version. Returns False if there is none."""
        if _may_pass(error) or _follows_response(error):
            return False
        refused = self._texts(items)
        while self.level < OMITTED:
            self.level += 1
            if self._texts(items) != refused:
                return True
        # The input wasn't at fault, so a fallback model gets all of it.
        self.level = WHOLE
        return False

    def _texts(self, items: Sequence[T]) -> dict[int, str]:
        if self.level == WHOLE:
            return {}
        contents = self.find(items).items()
        texts = {index: OMISSION if self.level == OMITTED else _abridge(it) for index, it in contents}
        return {index: text for index, text in texts.items() if text is not None}


def _may_pass(error: BaseException) -> bool:
    """Whether an error is temporary, so that the success of another request would prove nothing."""
    if (verdict := classify(error)) is not None:
        return verdict.action != "fail"
    if (body := _body(error)) is not None:
        return _may_pass(StreamFailure(body))
    # Clients reject input with all kinds of errors.
    is_temporary = any(_TEMPORARY.search(kind.__name__) for kind in type(error).__mro__)
    return is_temporary or (error.__cause__ is not None and _may_pass(error.__cause__))


def _body(error: Any) -> dict[str, Any] | None:
    """The provider's answer in an error of a client that `classify` doesn't know."""
    response = getattr(error, "response", None)
    statuses = [getattr(it, name, None) for it in (error, response) for name in ("status_code", "code")]
    if isinstance(response, dict):
        statuses.append(response.get("ResponseMetadata", {}).get("HTTPStatusCode"))
    bodies = [*({"code": it} for it in statuses if isinstance(it, int)), *error.args]
    return next((it for it in bodies if isinstance(it, dict)), None)


def _follows_response(error: Exception) -> bool:
    """Whether the model has accepted the request, so that another one would be paid for too."""
    return any(it.f_code.co_name in _RESPONSE_READERS for it, _ in traceback.walk_tb(error.__traceback__))


def _abridge(content: Any) -> str | None:
    """None if the content can stay. A part counts as a file unless it is a string or a dict with `text`."""
    parts = content if isinstance(content, list) else [content]
    texts = [it.get("text") if isinstance(it, dict) else it for it in parts]
    text = "\n".join(it for it in texts if isinstance(it, str))
    short = f"{text[:_CHARS_MAX]}\n{_CUT}"
    has_files = not all(isinstance(it, str) for it in texts)
    return short if has_files or (len(text) > _CHARS_MAX and text != short) else None
