"""Keeps a stored answer from being replayed for another request, such as another customer's.

The key of a model's step has only the prompt. So the step's result also gets digests of the run's other
inputs, which a replay compares. They are stored data, so never change how they are computed.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import re
from collections import deque
from collections.abc import Callable, Collection, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from numbers import Number
from types import NoneType, SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast
from uuid import UUID

from snakepit._client._bases import AsyncSessionBase, SessionBase
from snakepit._own_code import is_library
from snakepit._running import current, workflow_body
from snakepit._tools import _hidden
from snakepit._values import _snapshots
from snakepit._values._known_secrets import hide, is_secret
from snakepit._values._redaction import redact_strictly
from snakepit.worker._calls._suspension import suspension
from snakepit.worker._jobs._attempts import Unfinished

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

SCALARS: Final = (NoneType, int, float, str, bytes, Decimal, UUID, date, time, timedelta, Enum, range)
SEQUENCES: Final = (list, tuple, deque, set, frozenset)
SECRET_NAME: Final = re.compile(
    r"(?i)(token|jwt|secrets?|password|(api|access|secret|private).?key|authorization|cookies?|credentials?)$"
)
# More secrets. Most are short enough to be guessed from a digest, even as numbers.
_GUESSABLE_NAME: Final = re.compile(
    r"pass(word|wd|phrase|code)|(^|[_-])(pwd|pin|otp|cvv|cvc)(_?code)?$|(signing|encryption).?key$",
    re.IGNORECASE,
)
# Of a table, only this many rows count, so that a large one doesn't slow every run.
_ROWS_MAX: Final = 100
# What counts of the libraries' classes that hold data, by package and class. Any other could be a client.
_CONTENTS: Final[dict[str, Callable[[Any], object]]] = {
    "sqlite3.Row": dict,
    "asyncpg.Record": dict,
    "sqlalchemy.Row": lambda it: dict(it._mapping),
    "sqlalchemy.RowMapping": dict,
    "bson.ObjectId": str,
    "builtins.mappingproxy": dict,
    "builtins.bytearray": bytes,
    "collections.UserDict": dict,
    "argparse.Namespace": vars,
    "email.Message": lambda it: [it.items(), it.get_payload()],
    "langchain_core.Document": lambda it: [it.page_content, it.metadata],
    "pydantic_ai.BinaryContent": lambda it: it.data,
    "pydantic_ai.FileUrl": lambda it: it.url,
    "numpy.ndarray": lambda it: it.tolist() if it.dtype.hasobject else it.tobytes(),
    "pandas.DataFrame": lambda it: dict(it.items()),
    "pandas.Series": lambda it: [len(it), it.head(_ROWS_MAX).to_dict()],
    "polars.DataFrame": lambda it: [len(it), it.head(_ROWS_MAX).to_dict(as_series=False)],
    "pyarrow.Table": lambda it: [len(it), it.slice(0, _ROWS_MAX).to_pydict()],
}
DEPTH_MAX: Final = 16
_TEXT_MODULES: Final = ("pathlib", "pathlib._local", "ipaddress", "fractions")
# A larger map is one part, so that each response stores little.
_PARTS_MAX: Final = 32
_MISSING: Final = object()


class RunInputs:
    """The digests of one run's inputs. Its parts are `history`, `deps` and each field `deps.NAME`.

    `history` is the content of the messages, without their ids. `deps_name` is the framework's word for deps.
    `option` spells how to ignore a part, with `{}` for its quoted name. Chat turns aren't compared.
    """

    def __init__(
        self, *, history: object, deps: object, ignore: Collection[str], option: str, deps_name: str = "deps"
    ) -> None:
        self._option, self._deps_name = option, deps_name
        self._ignored = {ignore} if isinstance(ignore, str) else set(ignore)
        # The keys of a map are data, whereas the fields of a class change only with the code.
        self._is_map = issubclass(type(deps), dict)
        self._digests: dict[str, str] = {}
        call = cast("Invocation", current.get())
        self._salt = digest(call.job and call.job.idempotency_key)
        if call.steps.is_chat_turn:
            return
        if "history" not in self._ignored:
            self._digests["history"] = digest(_plain(history, is_history=True))
        if deps_name in self._ignored:
            return
        fields = cast("dict[Any, Any]", deps) if self._is_map else _fields(deps, is_history=False)
        if fields is None or (self._is_map and not _has_names(fields)):
            self._digests[deps_name] = digest(_plain(deps))
            return
        self._digests[deps_name] = digest(None)
        for name, value in fields.items():
            if (part := f"{deps_name}.{name}") not in self._ignored and not is_secret_field(name, value):
                form = _plain(value, (id(deps),))
                # An empty entry, or one that has only a client, counts as a missing one.
                if not self._is_map or form not in (None, []):
                    self._digests[part] = digest(form)

    @functools.cached_property
    def stored(self) -> dict[str, str]:
        """What to store beside an answer. With the salt, equal values look different in each job."""
        return self._salted(self._salt) if self._digests else {}

    def check(self, stored: Mapping[str, str] | None) -> None:
        """Block the job unless an answer with these digests fits. Those of earlier releases have none."""
        if not stored or stored == (own := self._salted(stored["salt"])):
            return
        label = functools.partial(_label, stored["salt"])
        has_keys = self._is_map and label(self._deps_name) in stored
        known = {*own, *map(label, ["history", *self._ignored])}
        parts = [
            part
            for part in self._digests
            if (label(part) in stored or (has_keys and "." in part))
            and stored.get(label(part)) != own[label(part)]
        ]
        if not parts and has_keys and self._deps_name in self._digests and stored.keys() - known:
            parts = [self._deps_name]
        if parts:
            block(
                f"the agent's stored answer belongs to a run that differs in {' and '.join(parts)}",
                "make each attempt run the same agents in the same order, or name the subject in the prompt "
                "of new jobs; if the answer fits anyway, pass "
                + self._option.format(", ".join(f'"{part}"' for part in parts)),
            )

    def _salted(self, salt: str) -> dict[str, str]:
        parts = self._digests.items()
        return {"salt": salt} | {_label(salt, part): digest((salt, part, value)) for part, value in parts}


def _label(salt: str, part: str) -> str:
    """The names of the parts are digests too, because the keys of a map are data."""
    return digest((salt, part))[:8]


def block(problem: str, hint: str) -> NoReturn:
    """Block the running job until new code is deployed or somebody retries it. Don't quote any values."""
    if (body := workflow_body.get()) is not None:
        body.refuse(problem, hint)
    call = cast("Invocation", current.get())
    error = Unfinished.blocked(call, f"{problem}; hint: {hint}").error
    call.steps.suspend(error)
    raise suspension(error.message)


def digest(value: object) -> str:
    """Identifies a value that has a stable `repr`."""
    return hashlib.blake2b(ascii(value).encode(), digest_size=8).hexdigest()


def is_text(kind: type) -> bool:
    """Whether a class is immutable, and parses its own text."""
    is_url = kind.__module__ == "pydantic.networks" and kind.__name__.endswith("Url")
    return is_url or kind.__module__ in _TEXT_MODULES


def attributes(value: Any, *, opens_sdk: bool = False) -> dict[str, Any] | None:
    """The state of a record or of the program's own object. None for others, such as clients."""
    kind: Any = type(value)
    is_sdk = not opens_sdk and _snapshots.is_from_sdk(kind) and kind.__name__ != "StateDeps"
    if kind.__module__.startswith("snakepit.") or is_sdk:
        return None
    if hasattr(kind, "__pydantic_root_model__"):
        return {name: item for name, item in vars(value).copy().items() if name in kind.model_fields}
    if dataclasses.is_dataclass(kind) or kind is SimpleNamespace or _is_own_class(kind):
        slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]
        items = {it: _hidden.read(value, it, _MISSING) for it in slots if not it.startswith("__")}
        return {name: it for name, it in items.items() if it is not _MISSING} | getattr(value, "__dict__", {})
    return None


@functools.lru_cache(maxsize=1024)
def _is_own_class(kind: type) -> bool:
    """Whether neither a class nor its bases come from a library. An ORM's models, for example, do."""
    modules = {base.__module__ for base in kind.__mro__[1:]} - {"builtins", "abc", "typing"}
    return not any(map(is_library, {kind.__module__, *modules}))


def _plain(value: Any, ancestors: tuple[int, ...] = (), *, is_history: bool = False) -> object:
    """What counts of a value. It uses `type`, because `isinstance` would evaluate lazy proxies."""
    kind: Any = type(value)
    if value is None or (kind is str and is_history and len(ancestors) <= DEPTH_MAX):
        return value
    if issubclass(kind, datetime) or is_secret(value) or id(value) in ancestors or len(ancestors) > DEPTH_MAX:
        return None
    if issubclass(kind, Enum):
        return value.name
    if issubclass(kind, str) or is_text(kind):
        return str(value) if is_history else hide(redact_strictly(str(value)))
    if issubclass(kind, (*SCALARS, Number)):
        return hashlib.sha256(value).digest() if issubclass(kind, bytes) else value
    plain = functools.partial(_plain, ancestors=(*ancestors, id(value)), is_history=is_history)
    if issubclass(kind, dict):
        return sorted(
            ascii((plain(key), plain(it))) for key, it in [*value.items()] if not is_secret_field(key, it)
        )
    if (fields := _fields(value, is_history=is_history)) is not None:
        # Without the fields at their defaults, so that a class can gain some while jobs are open.
        declared = _declared(kind)
        forms = {name: plain(it) for name, it in fields.items() if not is_secret_field(name, it)}
        defaults = {name: plain(getattr(declared.get(name), "default", None)) for name in forms}
        return sorted((name, it) for name, it in forms.items() if it not in (defaults[name], [], None))
    if issubclass(kind, SEQUENCES):
        items = [plain(item) for item in list(value)]
        return sorted(items, key=ascii) if issubclass(kind, set | frozenset) else items
    return plain(_identity(value))


def _fields(value: Any, *, is_history: bool) -> dict[str, Any] | None:
    """The attributes that a record shows, or None if the value is no record."""
    kind: Any = type(value)
    if issubclass(kind, (*SCALARS, *SEQUENCES)):
        return dict(zip(kind._fields, value, strict=True)) if hasattr(kind, "_fields") else None
    if is_secret(value) or (found := attributes(value, opens_sdk=is_history)) is None:
        return None
    hidden = {
        name
        for name, field in _declared(kind).items()
        if _is_excluded(field) or not (is_history or field.repr)
    }
    return {name: it for name, it in found.items() if name not in hidden and _is_shown(kind, name, it)}


def _is_excluded(field: Any) -> bool:
    """A dataclass of the standard library has pydantic's `Field` in its annotation."""
    infos = (field, *getattr(getattr(field, "type", None), "__metadata__", ()))
    return any(getattr(info, "exclude", None) for info in infos)


def _is_shown(kind: type, name: str, value: object) -> bool:
    """A private id counts if a property exposes it. A cache doesn't, because a retry may find it full."""
    if name.startswith("_"):
        return type(value) in (str, int, UUID) and isinstance(getattr(kind, name[1:], None), property)
    return not isinstance(getattr(kind, name, None), functools.cached_property)


def _declared(kind: type) -> Mapping[str, Any]:
    fields = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "__dataclass_fields__", None)
    return fields or {it.name: it for it in getattr(kind, "__attrs_attrs__", ())}


def _identity(value: Any) -> object:
    """What tells sessions, database rows, tables and files apart. None for other objects of libraries."""
    kind: Any = type(value)
    for base in kind.__mro__:
        if content := _CONTENTS.get(f"{base.__module__.partition('.')[0]}.{base.__name__}"):
            return content(value)
    if issubclass(kind, SessionBase | AsyncSessionBase):
        return value.id
    if hasattr(kind, "_sa_class_manager"):
        return value._sa_instance_state.identity
    return value.pk if hasattr(getattr(kind, "_meta", None), "pk") else None


def is_secret_field(name: object, value: object) -> bool:
    """Whether the name of a field or a key marks its value as a secret."""
    if type(name) is not str or type(value) is bool:
        return False
    return bool(
        _GUESSABLE_NAME.search(name) or (type(value) not in (int, float) and SECRET_NAME.search(name))
    )


def _has_names(fields: Mapping[Any, Any]) -> bool:
    return len(fields) <= _PARTS_MAX and all(type(key) is str and key.isidentifier() for key in fields)
