"""Stores exceptions as JSON, and rebuilds them without pickle or their own constructors.

Workers of the previous release read the same form, so it can only gain keys that they may ignore, except in
jobs that nodes keep from those workers.
"""

from __future__ import annotations

import contextlib
import importlib
import io
import json
import pkgutil
import re
import sys
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType, MemberDescriptorType, SimpleNamespace
from typing import Any, Final, NamedTuple, cast

from snakepit._own_code import is_own
from snakepit._running import has_safe_defaults
from snakepit._tools import _exact
from snakepit._values import _encoding, _snapshots
from snakepit._values._known_secrets import HIDDEN
from snakepit._values._redaction import redact_value
from snakepit._values._scrubbing import scrub
from snakepit.worker._workflows import _stand_ins
from snakepit.worker._workflows._failure_filter import keep, scrub_location, scrub_url

Stored = dict[str, Any]

# Limits for a message, an argument, an attribute or a response body; for nesting; and for a group's members.
_VALUE_BYTES_MAX: Final = 64 << 10
_DEPTH_MAX: Final = 4
_MEMBERS_MAX: Final = 100
# Built-in exceptions keep these outside `vars`.
_BUILT_IN_ATTRIBUTES: Final = {
    OSError: ("errno", "strerror", "filename", "filename2"),
    ImportError: ("name", "path"),
}
_CONTAINERS: Final[dict[str, Any]] = {"list": list, "tuple": tuple, "dict": dict}
# The classes that restore case-insensitive headers.
_HEADER_MAPS: Final = {
    "CIMultiDict": "multidict:CIMultiDict",
    "CIMultiDictProxy": "multidict:CIMultiDict",
    "CaseInsensitiveDict": "requests.structures:CaseInsensitiveDict",
}
_ITSELF: Final = {"itself": True}
_VALIDATION_ERROR: Final = "pydantic_core._pydantic_core:ValidationError"
_URLLIB_ERROR: Final = "urllib.error:HTTPError"
# What the errors of gRPC and psycopg read from a live call or result.
_GRPC_METHODS: Final = ("code", "details", "initial_metadata", "trailing_metadata")
_DIAGNOSTICS: Final = re.compile(r"[a-z]+_name|sqlstate|severity|message_\w+")


class LostClass(NamedTuple):
    """The name of an exception's class, and the path of the base class that its copy has instead."""

    name: str
    base: str

    def explain(self) -> str:
        """The end of a sentence about the workflow."""
        return (
            f"gets the exception {self.name} as {self.base}, because its class can't be imported by name or "
            f"rebuilt; hint: catch {self.base} instead, or handle it in the step"
        )


def describe(error: BaseException, depth: int = 0) -> Stored:
    """The stored form."""
    message = message_of(error, lambda text: scrub(text, error))
    stored: Stored = {"message": message, "attributes": {}}
    if is_own(type(error).__module__):
        stored["is_own"] = True

    def as_text(value: Any) -> Stored:
        text = message_of(value, scrub)
        return {"value": text if text in message else HIDDEN}

    stored["args"] = [_encode_member(error, message, "", it, depth) or as_text(it) for it in error.args]
    with contextlib.suppress(Exception):
        stored |= _live_state(error)
    for name, value in _attributes(error).items():
        _store_attribute(stored, error, name, value, depth)
    if isinstance(error, BaseExceptionGroup):
        stored["args"] = [{"value": scrub(error.message)}]
        stored["members"] = [describe(it, depth + 1) for it in error.exceptions[:_MEMBERS_MAX]]
    for kind in type(error).__mro__:
        stored["class"] = _path_of(kind)
        with contextlib.suppress(Exception):
            stored["details"] = _details(error, stored["class"])
            if isinstance(rebuild(stored), kind):
                break
    if kind is not type(error):
        stored["lost_class"] = type(error).__name__
    if stored["details"] is not None:
        stored.update(args=[], attributes={})
    elif _native_base(kind) is not _built_in_base(kind):
        # The mark of an extension type, whose native fields `rebuild` sets through `__setstate__`.
        stored["extension"] = stored["class"]
        stored["class"] = f"builtins:{_built_in_base(kind).__name__}"
    return stored


def rebuild(stored: Stored) -> BaseException:
    """The exception. Raises ImportError or AttributeError if its class is gone."""
    kind = pkgutil.resolve_name(stored.get("extension") or stored["class"])
    if stored["details"] is not None:
        return _from_details(kind, stored)
    members = _live_members(stored)
    if not members:
        error = _instantiate(kind, stored)
        if message_of(error) == stored["message"]:
            return error
    # It depends on something that wasn't stored.
    members |= {
        "__str__": lambda _: stored["message"],
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__,
    }
    return _instantiate(type(kind.__name__, (kind,), members), stored)


def lost_classes(stored: Stored) -> Iterator[LostClass]:
    """The classes of an exception and its members that an `except` clause can't match."""
    if "lost_class" in stored:
        base = (stored.get("extension") or stored["class"]).removeprefix("builtins:").replace(":", ".")
        yield LostClass(stored["lost_class"], base)
    for member in stored.get("members", ()):
        yield from lost_classes(member)


def contents(error: Any) -> dict[str, Any]:
    """What a handler can read from a rebuilt exception, by attribute."""
    if f"{type(error).__module__}:{type(error).__qualname__}" == _VALIDATION_ERROR:
        return {"errors": error.errors()}
    return {"args": error.args, **_attributes(error)}


def message_of(value: object, clean: Callable[[str], str] = str) -> str:
    """`str`, shortened, valid as UTF-8, and without the exceptions of a broken `__str__`."""
    try:
        return clean(str(value))[:_VALUE_BYTES_MAX].encode(errors="backslashreplace").decode()
    except Exception:
        return f"<{type(value).__name__}>"


def _path_of(kind: type) -> str:
    """Where to import a class from. A library may give a private class the name of its public base."""
    members = getattr(sys.modules.get(kind.__module__), "__dict__", {})
    name = kind.__qualname__
    if members.get(name, kind) is not kind:
        name = next((key for key, member in list(members.items()) if member is kind), name)
    return f"{kind.__module__}:{name}"


def _store_attribute(stored: Stored, error: BaseException, name: str, value: Any, depth: int) -> None:
    """`incomplete` lists the attributes that have lost something without getting a placeholder."""
    if type(value) is list and len(value) == 1 and value[0] is error:
        # Django's `ValidationError` lists itself.
        stored["attributes"][name] = _ITSELF
        return
    encoded = _encode_member(error, stored["message"], name, value, depth)
    if encoded is not None:
        stored["attributes"][name] = encoded
    if (fields := _encode_stand_in(name, value, encoded, depth)) is not None:
        stored.setdefault("stand_ins", {})[name] = fields
    elif not name.startswith("__"):
        if encoded is None or _has_lost_items(value, _decode(encoded)):
            stored.setdefault("incomplete", []).append(name)
        if not is_own(type(error).__module__):
            # A library's properties expect the attribute to exist.
            stored["attributes"].setdefault(name, {"value": None})


def _encode_member(error: BaseException, message: str, name: str, value: Any, depth: int) -> Stored | None:
    """An attribute, or an argument if `name` is empty."""
    with contextlib.suppress(Exception):
        # Filtering is slow, so skip what wouldn't fit anyway.
        if _size_min(value) > _VALUE_BYTES_MAX and not _holds_errors(value):
            return None
        kept = keep(error, message, name, value)
        encoded = _encode(kept, depth)
        if encoded is None and isinstance(kept, dict | list | tuple | set):
            # Beside a file or a client, there are often the headers of a request.
            rest = _encodable(kept, depth)
            encoded = _encode(redact_value(rest), depth)
            if encoded and encoded != _encode(rest, depth):
                encoded["is_redacted"] = True
        if encoded and not name and type(value) is str and kept != value and is_own(type(error).__module__):
            encoded["is_redacted"] = True
        if encoded and (kind := _HEADER_MAPS.get(type(value).__name__)):
            encoded["headers"] = kind
            _decode(encoded)
        return encoded
    return None


def _encodable(value: Any, depth: int) -> Any:
    """A container with a placeholder for each item that can't be encoded, such as an `ObjectId`."""
    if isinstance(value, dict):
        return {_encodable(key, depth): _encodable(item, depth) for key, item in value.items()}
    for kind in (list, tuple, set):
        if isinstance(value, kind):
            return kind(_encodable(item, depth) for item in value)
    return value if _encode(value, depth) else HIDDEN


def _has_lost_items(original: Any, copy: Any) -> bool:
    if isinstance(original, dict) and isinstance(copy, dict):
        return _has_lost_items([*original.values()], [*copy.values()])
    if isinstance(original, list | tuple) and isinstance(copy, list | tuple):
        return len(copy) < len(original) or any(map(_has_lost_items, original, copy))
    return copy is None and original is not None


def _instantiate(kind: Any, stored: Stored) -> BaseException:
    args = [_decode(argument) for argument in stored["args"]]
    if "members" in stored:
        args.append([rebuild(member) for member in stored["members"]])
    error: BaseException = _native_base(kind).__new__(kind, *args)
    with contextlib.suppress(TypeError):
        _built_in_base(kind).__init__(error, *args)
    BaseException.__setattr__(error, "args", tuple(args))
    read_only = {}
    for name, encoded in stored["attributes"].items():
        with contextlib.suppress(AttributeError):
            read_only[name] = [error] if encoded == _ITSELF else _decode(encoded)
            BaseException.__setattr__(error, name, read_only[name])
            del read_only[name]
    for name, fields in stored.get("stand_ins", {}).items():
        decoded = {key: _decode(field) for key, field in fields.items()}
        vars(error)[name] = _stand_ins.create(vars(error).get(name), decoded)
    if "extension" in stored:
        # This is how pickle sets fields such as `pgcode`.
        with contextlib.suppress(Exception):
            error.__setstate__(read_only)
    return error


def _built_in_base(kind: Any) -> Any:
    # `__base__` follows the memory layout.
    return kind if kind.__module__ == "builtins" else _built_in_base(kind.__base__)


def _native_base(kind: Any) -> Any:
    """The base whose `__new__` can create the class without running Python code."""
    is_native = kind.__module__ == "builtins" or isinstance(vars(kind).get("__new__"), BuiltinFunctionType)
    return kind if is_native else _native_base(kind.__base__)


def _live_state(error: Any) -> Stored:
    package = type(error).__module__.partition(".")[0]
    if package == "grpc":
        results = {name: getattr(error, name)() for name in _GRPC_METHODS}
        for name in ("initial_metadata", "trailing_metadata"):
            results[name] = tuple(results[name] or ())
        return {"methods": _encode(redact_value(results), 0)}
    if package.startswith("psycopg") and error.diag.sqlstate:
        fields = {name: getattr(error.diag, name) for name in filter(_DIAGNOSTICS.fullmatch, dir(error.diag))}
        return {"diag": {name: text and message_of(text, scrub) for name, text in fields.items()}}
    return {}


def _live_members(stored: Stored) -> dict[str, Any]:
    """The members of a subclass that answers from `_live_state`."""
    if stored.get("methods"):
        results = _decode(stored["methods"]) | {"__repr__": stored["message"], "__del__": None}
        return {name: lambda _, result=result: result for name, result in results.items()}
    return {"diag": SimpleNamespace(**stored["diag"])} if "diag" in stored else {}


def _attributes(error: BaseException) -> dict[str, Any]:
    names = ["__cause__"]
    for kind in type(error).__mro__:
        if kind.__module__ == "builtins":
            names += _BUILT_IN_ATTRIBUTES.get(kind, ())
        else:
            names += [name for name, it in vars(kind).items() if isinstance(it, MemberDescriptorType)]
    found = dict(vars(error))
    for name in names:
        with contextlib.suppress(Exception):
            if (value := getattr(error, name)) is not None:
                found[name] = value
    return found


def _details(error: Any, name: str) -> Any:
    """What the constructor needs, for the classes that don't work without it."""
    if name == _VALIDATION_ERROR:
        problems = json.loads(error.json(include_url=False))[:_MEMBERS_MAX]
        for problem in problems:
            problem.update(input=HIDDEN, msg=scrub(problem["msg"]), ctx=redact_value(problem.get("ctx")))
        return [error.title, problems]
    if name == _URLLIB_ERROR:
        headers = _headers(error.headers or {}, error.filename)
        return [scrub_url(error.filename), error.code, scrub(str(error.msg)), headers]
    return None


def _from_details(kind: Any, stored: Stored) -> BaseException:
    if stored["class"] == _VALIDATION_ERROR:
        title, problems = stored["details"]
        custom = importlib.import_module("pydantic_core").PydanticCustomError
        lines = [
            {
                "type": custom(it["type"], it["msg"], it.get("ctx")),
                "loc": tuple(it["loc"]),
                "input": it["input"],
            }
            for it in problems
        ]
        error = kind.from_exception_data(title, lines)
    else:
        url, status, reason, pairs = stored["details"]
        headers = importlib.import_module("http.client").HTTPMessage()
        for name, value in pairs:
            headers[name] = value
        error = kind(url, status, reason, headers, io.BytesIO())
        # It holds no connection, so Python 3.14 needn't warn if it isn't closed.
        with contextlib.suppress(AttributeError):
            error._closer.close_called = True
    return cast("BaseException", error)


def _encode(value: Any, depth: int) -> Stored | None:
    package = type(value).__module__.partition(".")[0]
    with contextlib.suppress(Exception):
        if isinstance(value, BaseException):
            return {"error": describe(value, depth + 1)} if depth < _DEPTH_MAX else None
        if package.startswith(("httpx", "requests")):
            encoded = _encode_http(value, package)
        elif package == "tenacity":
            encoded = _encode_attempt(value, depth)
        elif _holds_errors(value):
            items = list(value.items() if isinstance(value, dict) else value)[:_MEMBERS_MAX]
            encoded = {"container": type(value).__name__, "items": [_encode(it, depth) for it in items]}
        else:
            encoded = _encode_data(value)
            if len(encoded["snapshot"].encode()) > _VALUE_BYTES_MAX:
                return None
        _decode(encoded)
        return encoded
    return None


def _encode_data(value: Any) -> Stored:
    """Like a step's result: the JSON as `snapshot`, and its description as `types`."""

    def text(part: Any) -> str:
        return _encoding.encode_json(part, hook=_encoding.mark_array).decode()

    if not has_safe_defaults():
        return {"snapshot": text(_snapshots.take(value, set()))}
    form, description = _exact.take(value)
    return {"snapshot": text(form), "types": text(description)}


def _decode_data(stored: Stored) -> Any:
    form = _encoding.decode_json(stored["snapshot"].encode())
    if "types" not in stored:
        # The exceptions of jobs that began before state machine version 18.
        return _snapshots.restore(form)
    return _exact.restore(form, _encoding.decode_json(stored["types"].encode()))


def _encode_stand_in(name: str, value: Any, encoded: Stored | None, depth: int) -> Stored | None:
    """The fields of a response object that would otherwise be lost, or become a plain dict."""
    with contextlib.suppress(Exception):
        fields = _stand_ins.fields_of(name, value)
        if fields is not None and (encoded is None or type(_decode(encoded)) is dict):
            return {key: field for key, item in fields.items() if (field := _encode(item, depth))}
    return None


def _decode(stored: Stored) -> Any:
    if "error" in stored:
        return rebuild(stored["error"])
    if "container" in stored:
        return _CONTAINERS[stored["container"]](map(_decode, stored["items"]))
    if "attempt" in stored:
        number, outcome, has_failed = stored["attempt"]
        return importlib.import_module("tenacity").Future.construct(number, _decode(outcome), has_failed)
    if "snapshot" in stored:
        value = _decode_data(stored)
        is_headers = "headers" in stored and isinstance(value, dict)
        return pkgutil.resolve_name(stored["headers"])(value) if is_headers else value
    return _decode_http(stored) if "package" in stored else stored["value"]


def _size_min(value: Any) -> int:
    """A lower bound for the size of its JSON, even if all its text gets hidden."""
    if isinstance(value, dict | list | tuple | set):
        return sum(map(_size_min, value.items() if isinstance(value, dict) else value))
    return len(f'"{value[: len(HIDDEN)]}",') if isinstance(value, str) else len("0,")


def _holds_errors(value: Any) -> bool:
    if type(value) in _CONTAINERS.values():
        return any(map(_holds_errors, value.values() if isinstance(value, dict) else value))
    return isinstance(value, BaseException)


def _encode_attempt(attempt: Any, depth: int) -> Stored:
    """The `last_attempt` of tenacity's `RetryError`."""
    outcome = attempt.exception(timeout=0) or attempt.result()
    return {"attempt": [attempt.attempt_number, _encode(outcome, depth), attempt.failed]}


def _encode_http(message: Any, package: str) -> Stored:
    """A request or a response of httpx or requests. Of a request, only the method and the path stay."""
    request = getattr(message, "request", message)
    stored: Stored = {
        "package": package,
        "method": getattr(request, "method", "GET"),
        "url": scrub_url(message.url),
    }
    if hasattr(message, "status_code"):
        # A body that is still on the wire stays there.
        body = getattr(message, "_content", None) or b""
        stored["response"] = [
            message.status_code,
            _headers(message.headers, message.url),
            body[:_VALUE_BYTES_MAX].decode("latin-1"),
        ]
        if package == "requests":
            stored["fields"] = {
                "reason": message.reason and message_of(message.reason, scrub),
                "encoding": message.encoding,
            }
    return stored


def _decode_http(stored: Stored) -> Any:
    package = importlib.import_module(stored["package"])
    request = package.Request(stored["method"], stored["url"])
    if "response" not in stored:
        return request
    status, headers, body = stored["response"]
    if stored["package"] != "requests":
        return package.Response(status, headers=headers, content=body.encode("latin-1"), request=request)
    response = package.Response()
    vars(response).update(
        status_code=status, url=stored["url"], request=request, _content=body.encode("latin-1")
    )
    vars(response).update(stored.get("fields", {}))
    response.headers.update(headers)
    return response


def _headers(headers: Any, url: object) -> list[tuple[str, str]]:
    return [
        (name, scrub_location(value, url) if name.lower() == "location" else value)
        for name, value in headers.items()
        if name.lower() not in ("set-cookie", "content-encoding")
    ]
