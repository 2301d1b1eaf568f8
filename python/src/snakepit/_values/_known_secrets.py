"""Hides secrets by their values, because a key in a URL's path has no name or form.

It knows the keys in the environment, and the `SecretStr` arguments of the running workflow's steps.
Libraries print the parts of a URL separately, so it knows the secret parts too.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import re
from collections.abc import Iterator
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit
from weakref import WeakValueDictionary

from snakepit._running import current

HIDDEN: Final = "***"
_VARIABLE: Final = re.compile(r"(?i)(?:key|token|secret|pass(?:word|wd|phrase)?)(?:_\d+)?$")
_PUBLIC_VARIABLE: Final = re.compile(r"(?i)(?:cache|idempotency|object|partition|public|routing|sort)_?key$")
# Such as `API_KEY_PROD`. Some suffixes only refer to a key, but Vault's `SECRET_ID` is one.
_SUFFIXED_VARIABLE: Final = re.compile(
    r"(?i)(?:^|(?<!public)_)(?:(?:api)?key|token|secret|password)_"
    r"(?!(?:.*_)?(?:id|name|arn|file|path|url|uri|address|prefix|version)(?![a-z]))|secret_id$"
)
_STAGE_OR_REGION: Final = (
    r"(?:_(?:(?:pre)?prod(?:uction)?|prd|live|test|stag(?:e|ing)|stg|dev(?:elopment)?|sandbox|uat|old|new"
    r"|[a-z]{2}|usa|europe|asia|apac|emea|north|south|(?:north|south)?(?:east|west)|central|(?=\d))\d*+)"
)
# Other suffixes often name an ordinary setting, as in `PASSWORD_RESET_TEMPLATE`.
_CERTAIN_SUFFIX: Final = re.compile(
    rf"(?i)secret|api_?key|(?:key|token|password)(?:(?:_[a-z]+)?{_STAGE_OR_REGION}+|{_STAGE_OR_REGION}+_[a-z]+)$"
)
# Unlike a word, a number or a path, this doesn't occur in other text by chance.
_DISTINCTIVE: Final = re.compile(r"(?=.*\d)(?=.*[A-Za-z])(?!/|[\w.~/-]*\.[a-z]{2,7}$)[^\s\"\\]{12,}")
# Unlike a region, a model or an API version.
_GENERATED: Final = re.compile(r"^(?=.*[a-z])(?=.*[A-Z]).{20}|(?<![^\W_])(?=[A-Za-z]*+\d)[^\W_]{12}")
_PATH: Final = re.compile(r"/[^\s\"\\]{11,}")
# Such as the service's own `/api/v1/webhooks/stripe`.
_PATH_OF_WORDS: Final = re.compile(r"(?:[/_.-](?:v\d|[a-z]{0,15}+))*+")
# A development password such as `postgres` would match all over ordinary text.
_WORD_OR_NUMBER: Final = re.compile(r"[A-Z]?[a-z_-]{0,15}|\d{0,11}")
_CHARS_MIN: Final = 6
_LEAVES: Final = frozenset((str, int, float, bool, type(None)))
# The secrets of each call, for as long as that call exists.
_by_call: Final[WeakValueDictionary[int, set[str]]] = WeakValueDictionary()


class _Environment:
    """The variables at the last search, and the keys among them, each with whether it is certainly one."""

    cache: tuple[object, dict[str, bool]] = (None, {})


def is_secret(value: object) -> bool:
    """Whether a value is a `SecretStr` or the like."""
    kind: Any = type(value)
    return _is_secret_class(kind)


@functools.lru_cache(maxsize=1024)
def _is_secret_class(kind: type) -> bool:
    if not callable(getattr(kind, "get_secret_value", None)):
        return False
    # A worker redacts the report of a failed import too, so this module must need little.
    from snakepit._values import _forms

    return not _forms.has_form(kind)


def remember(arguments: object) -> None:
    """Hide the secrets in these arguments for the rest of the running call."""
    if (call := current.get()) is not None:
        for secret in _secrets_in(arguments):
            if len(secret) >= _CHARS_MIN:
                call.secrets.update(_spellings(secret), _url_password(secret), _url_keys(secret))
                _by_call[id(call.secrets)] = call.secrets


def hide(text: str, secrets: set[str] | None = None) -> str:
    """The text without known secrets, even percent-encoded. `secrets` defaults to the running call's."""
    return _hide(text, _known(secrets))


def hide_distinctive(text: str) -> str:
    """Hide only what can't be a name or a number, so that JSON keeps its structure."""
    return _hide(text, list(filter(_is_distinctive, _known(None))))


def hide_certain(text: str) -> str:
    """The same without guesses, for data that the program continues with."""
    secrets = set() if (call := current.get()) is None else call.secrets
    # A secret URL's path may be an ordinary route. Its generated segments are known by themselves.
    paths = {key for secret in secrets for key in _url_keys(secret) if key.startswith("/")}
    certain = {key for key, is_certain in _environment_keys().items() if is_certain} | (secrets - paths)
    return _hide(text, [it for it in _known(None) if it in certain and _is_distinctive(it)])


def hide_in_log(text: str) -> str:
    """Hide the secrets of all calls, because a thread's output can come from any of them."""
    return hide(text, set().union(*(secrets() or () for secrets in _by_call.valuerefs())))


def nested(value: object) -> list[Any]:
    """A value, and everything in its containers and records. It doesn't look inside a `SecretStr`."""
    values: list[Any] = [value]
    seen = set()
    for item in values:
        if type(item) not in _LEAVES and id(item) not in seen:
            seen.add(id(item))
            try:
                values += _members(item)
            except Exception:  # noqa: S112
                continue
    return values


def _hide(text: str, known: list[str]) -> str:
    if not known:
        return text
    decoded = unquote(text).replace("+", " ")
    for secret in known:
        text = text.replace(secret, HIDDEN)
        if secret.replace("+", " ") in decoded:
            text = re.sub("".join(map(_url_pattern, secret)), HIDDEN, text)
    return text


def _is_distinctive(secret: str) -> bool:
    return bool(_DISTINCTIVE.fullmatch(secret) or _PATH.fullmatch(secret))


def _known(secrets: set[str] | None) -> list[str]:
    if secrets is None and (call := current.get()) is not None:
        secrets = call.secrets
    # One secret may contain another.
    return sorted([*_environment_keys(), *(secrets or ())], key=len, reverse=True)


def _environment_keys() -> dict[str, bool]:
    # Iterating over `os.environ` decodes every variable. Comparing its dict is far cheaper.
    variables = getattr(os.environ, "_data", os.environ)
    searched, keys = _Environment.cache
    if variables != searched:
        searched = dict(variables)
        found = [it for name in os.environ for it in _variable_keys(name, os.environ.get(name, "").strip())]
        # If two variables have the same key, the certain one comes last.
        keys = dict(sorted(found))
        _Environment.cache = (searched, keys)
    return keys


def _variable_keys(name: str, value: str) -> Iterator[tuple[str, bool]]:
    """The keys in a variable, and whether each is certainly one."""
    yield from ((password, True) for password in _url_password(value))
    if _VARIABLE.search(name):
        unquoted = re.sub(r'["\\]', "", value)
        is_key = is_certain = not _PUBLIC_VARIABLE.search(name) and bool(_DISTINCTIVE.fullmatch(unquoted))
    else:
        is_key = bool(_SUFFIXED_VARIABLE.search(name)) and _is_generated(value)
        is_certain = is_key and bool(_CERTAIN_SUFFIX.search(name))
    if is_key:
        yield from ((spelling, is_certain) for spelling in _spellings(value))
    is_webhook = "WEBHOOK" in name.upper()
    for key in _url_keys(value) if is_key or is_webhook else ():
        if not _PATH_OF_WORDS.fullmatch(key):
            yield key, (is_certain or is_webhook) and not key.startswith("/")


def _spellings(secret: str) -> set[str]:
    quoted = (repr(secret), json.dumps(secret), json.dumps(secret, ensure_ascii=False))
    return {secret, *(text[1:-1] for text in quoted)}


def _is_generated(text: str) -> bool:
    return bool(_DISTINCTIVE.fullmatch(text) and _GENERATED.search(text))


def _url_password(url: str) -> list[str]:
    """The password of a URL, unless it is a plain word or also names the user or the database."""
    with contextlib.suppress(ValueError):
        password = urlsplit(url).password or ""
        if (
            len(password) >= _CHARS_MIN
            and url.count(password) == 1
            and not _WORD_OR_NUMBER.fullmatch(password)
        ):
            return [unquote(password)]
    return []


def _url_keys(url: str) -> list[str]:
    """The parts of a secret web address that can hold its key. A short key is known only within its path."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https", "ws", "wss"):
            path = unquote(parts.path)
            words = [parts.username or "", *path.split("/"), *(value for _, value in parse_qsl(parts.query))]
            keys = list(filter(_is_generated, words))
            is_route = _PATH_OF_WORDS.fullmatch(path) and (parts.query or parts.username)
            return [path, *keys] if _PATH.fullmatch(path) and not is_route else keys
    return []


def _url_pattern(character: str) -> str:
    """Each HTTP client encodes a different set of characters."""
    encoded = "".join(f"%{byte:02x}" for byte in character.encode(errors="replace"))
    return f"(?:(?i:{encoded})|{'[ +]' if character == ' ' else re.escape(character)})"


def _secrets_in(arguments: object) -> list[str]:
    found = []
    values = nested(arguments)
    kinds = set(filter(_is_secret_class, set(map(type, values))))
    for value in (it for it in values if type(it) in kinds) if kinds else ():
        with contextlib.suppress(Exception):
            secret = value.get_secret_value()
            text = secret.decode(errors="surrogateescape") if isinstance(secret, bytes) else str(secret)
            found.append(text.strip())
    return found


def _members(value: Any) -> list[Any]:
    kind: Any = type(value)
    if (names := _attribute_names(kind)) is None:
        return list(value.values() if issubclass(kind, dict) else value)
    return [getattr(value, name, None) for name in names]


@functools.lru_cache(maxsize=1024)
def _attribute_names(kind: type) -> list[str] | None:
    """None for a container."""
    if _is_secret_class(kind):
        return []
    if issubclass(kind, dict | list | tuple | set | frozenset):
        return None
    names = [*getattr(kind, "model_fields", ()), *getattr(kind, "__dataclass_fields__", ())]
    return names + [it.name for it in getattr(kind, "__attrs_attrs__", ())]
