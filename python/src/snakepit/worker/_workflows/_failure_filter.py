"""Decides which parts of an exception may enter the log, which can never be cleaned.

A library's exception keeps what describes the failure, and what its redacted message shows anyway. Anything
else may echo the request. The program's own classes keep their attributes.
"""

from __future__ import annotations

import contextlib
import re
import traceback
from collections.abc import Callable, Mapping
from datetime import date, timedelta
from enum import Enum
from numbers import Number
from typing import Any, Final

from snakepit._own_code import is_own
from snakepit._running import has_safe_defaults
from snakepit._tools import _exact
from snakepit._values import _snapshots
from snakepit._values._known_secrets import HIDDEN, hide
from snakepit._values._misfit import MisfitError
from snakepit._values._redaction import redact_strictly, redact_value
from snakepit._values._scrubbing import scrub
from snakepit.errors import SnakepitError

# The names of attributes, by what they hold.
_MESSAGES: Final = ("message", "msg", "strerror", "filename", "filename2", "traceback")
_REQUEST: Final = re.compile(r"(?i)req(?:uest)?_?(?:body|headers|message|metadata)")
_RESPONSE: Final = re.compile(
    r"(?i)(?:response|body|result)(?:_?(?:json|data|text))?$|^(?:resp|content|completion)$"
)
_DESCRIPTION: Final = re.compile(
    r"(?i)(?:code|status|sqlstate|reason|message|msg|errors?|details?|description|hint|severity|type|kind|name"
    r"|_id|field|param|path|retry_?after(?:_s)?|headers|metadata|output|stdout|stderr)$|^_?error_"
)
# Keys under which a response has credentials. S3 echoes the signed request.
_CREDENTIAL_KEY: Final = re.compile(r"(?i)set-cookie|Token-\d+|CanonicalRequest(?:Bytes)?")
# Such as "too short" or "At least 8 characters."
_PROSE: Final = re.compile(r"(?:(?:[A-Z]?[a-z']{1,14}+|[A-Z]{1,5}+|(?<= )\d{1,3}+)[.,!]?(?: |$))++")
_RANDOM_WORD: Final = re.compile(r"(?<![\w%+-])(?=[\w%+-]*\d)(?=[\w%+-]*[A-Za-z])[\w%+-]{12,}+", re.ASCII)


def scrub_url(url: object) -> str:
    """A request's URL without its parameters and credentials."""
    return redact_strictly(hide(str(url)).partition("?")[0])


def scrub_location(location: str, url: object) -> str:
    """The target of a redirect, without the possible keys that its query repeats from the request's."""
    sent = set(_RANDOM_WORD.findall(str(url).partition("?")[2]))
    path, mark, query = hide(location).partition("?")
    return path + mark + _RANDOM_WORD.sub(lambda word: HIDDEN if word[0] in sent else word[0], query)


def keep(error: BaseException, message: str, name: str, value: Any) -> Any:
    """What to store of an attribute, or of an argument if `name` is empty. `message` is already scrubbed."""
    module = type(error).__module__
    value = _resolve_lazy(value)
    if name == "changed_deps":
        # The pydantic-ai integration adds this to any exception, and it has only digests.
        return value
    if name == "__notes__" or (name in _MESSAGES and not is_own(module)):
        return _map(value, _scrub_item)
    # A built-in exception has only the attributes that the program gave it.
    if is_own(module) or isinstance(error, SnakepitError) or (name and module == "builtins"):
        return scrub(value, error) if not name and type(value) is str else value
    if module == "builtins" and isinstance(value, dict):
        # Programs report problems by field, as in `ValueError({"password": "too short"})`.
        return _map(value, lambda item: hide(item) if _is_prose(item) else _if_shown(item, message), message)
    return keep_of_library(message, name, value)


def keep_of_library(message: str, name: str, value: Any) -> Any:
    """What to store of an attribute that a library has set."""
    if value is None or isinstance(value, Number | Enum | date | timedelta):
        return value
    if _REQUEST.search(name):
        return None
    if _RESPONSE.search(name):
        return _map(value, lambda item: item if isinstance(item, str | bytes) else _scrub_item(item))
    if _DESCRIPTION.search(name):
        value = _map(value, _scrub_item)
        return redact_value(value) if name.endswith("headers") else value
    return _map(value, lambda item: _if_shown(item, message))


def credentials(error: BaseException) -> set[str]:
    """The keys in the HTTP requests of an exception and its causes. A server may quote them in any form."""
    found: set[str] = set()
    errors = [error]
    seen = {id(error)}
    for each in errors:
        for request in _requests_of(each):
            with contextlib.suppress(Exception):
                sent = {"url": str(request.url), **({} if request is each else request.headers)}
                words = set(_RANDOM_WORD.findall(str(sent)))
                found |= words - set(_RANDOM_WORD.findall(str(redact_value(sent))))
        members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        for other in (each.__cause__, each.__context__, *members):
            if other is not None and id(other) not in seen:
                seen.add(id(other))
                errors.append(other)
    return found


def _requests_of(error: BaseException) -> list[Any]:
    """The objects that may be its request. OpenAI's errors have a copy without the key, unlike its frames."""
    requests = []
    with contextlib.suppress(Exception):
        requests.append(getattr(error, "request", None) or getattr(error, "request_info", error))
    for frame, _ in traceback.walk_tb(error.__traceback__):
        names = (*frame.f_code.co_varnames, *frame.f_code.co_cellvars)
        if ("request" in names or "response" in names) and not is_own(str(frame.f_globals.get("__name__"))):
            with contextlib.suppress(Exception):
                requests.append(frame.f_locals.get("request"))
                # An error in the middle of a stream has only the response.
                requests.append(frame.f_locals["response"].request)
    return requests


def _map(value: Any, convert: Callable[[Any], Any], message: str = "") -> Any:
    """Convert the items of nested containers. A map loses the keys of hidden items that `message` lacks."""
    if isinstance(value, Mapping):
        if isinstance(value.get("op"), Mapping) and "code" in value:
            # A write error of MongoDB has the whole document.
            value = {**value, "op": {HIDDEN: HIDDEN}}
        pairs = [(key, _map(item, convert, message)) for key, item in value.items()]
        kept = {
            _scrub_item(key): item
            for key, item in pairs
            if (item is not HIDDEN or repr(key) in message) and not _CREDENTIAL_KEY.fullmatch(str(key))
        }
        # An empty map would pass for the real one.
        return {HIDDEN: HIDDEN} if not kept and any(item is HIDDEN for _, item in pairs) else kept
    for kind in (list, tuple, set):
        if isinstance(value, kind):
            return kind(_map(item, convert, message) for item in value)
    # These have stored forms of their own, which leave out the request.
    has_form = type(value).__module__.startswith(("httpx", "requests", "tenacity"))
    return value if has_form or isinstance(value, BaseException) else convert(_resolve_lazy(value))


def _resolve_lazy(value: Any) -> Any:
    """The text of a lazy translation. A plural has none until it gets its number."""
    is_lazy = not isinstance(value, str) and hasattr(type(value), "casefold")
    return (str(value) or value) if is_lazy else value


def _scrub_item(item: Any) -> Any:
    if isinstance(item, str) and not isinstance(item, Enum):
        return scrub(str(item))
    try:
        return _redacted_copy(item)
    except Exception:
        return HIDDEN


def _redacted_copy(item: Any) -> Any:
    if not has_safe_defaults():
        return _snapshots.restore(redact_value(_snapshots.take(item, set())))
    try:
        form, description = _exact.take(item)
    except MisfitError:
        # It can't be stored, but may get a stand-in.
        return item
    return _exact.restore(redact_value(form), redact_value(description))


def _is_prose(item: object) -> bool:
    return type(item) is str and bool(_PROSE.fullmatch(item))


def _if_shown(item: Any, message: str) -> Any:
    if item is None:
        return None
    texts = (item, repr(item)[1:-1]) if isinstance(item, str) else (str(item), repr(item))
    if any(scrub(text) in message for text in set(texts)):
        return _scrub_item(item)
    return HIDDEN.encode() if isinstance(item, bytes) else HIDDEN
