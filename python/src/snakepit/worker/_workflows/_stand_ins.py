"""Stand-ins for the response objects of libraries, which hold a client and so can't be stored whole."""

from __future__ import annotations

import re
from typing import Any, Final

from snakepit.worker._workflows._failure_filter import keep_of_library

_HOLDER: Final = re.compile(r"(?:^|_)(?:resp|response|error)$")
_DESCRIPTIONS: Final = ("status", "status_code", "code", "reason", "message", "headers")
_BODIES: Final = ("data", "body", "content", "text")


class StandIn(dict[Any, Any]):
    """A dict with a response's fields. Its items are attributes too."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name not in self:
            raise AttributeError(f"the stored copy has no attribute {name!r}; hint: read it in the step")
        return _wrap(self[name])

    def __bool__(self) -> bool:
        return bool(len(self) or vars(self))


def _wrap(value: Any) -> Any:
    if type(value) is list:
        # In place, because a handler may sort or pop it.
        value[:] = map(_wrap, value)
    return StandIn(value) if type(value) is dict else value


def fields_of(name: str, value: object) -> dict[str, Any] | None:
    """What a stand-in keeps of an exception's attribute; None if it gets no stand-in."""
    if not _HOLDER.search(name) or isinstance(value, BaseException):
        return None
    # A property might read from the network, so this takes the private attribute behind it.
    state = {key.removeprefix("_"): item for key, item in vars(value).items()}
    fields: dict[str, Any] = {
        key: keep_of_library("", key, state[key]) for key in _DESCRIPTIONS if key in state
    }
    fields |= {key: keep_of_library("", "body", state[key]) for key in _BODIES if key in state}
    return fields if fields or hasattr(type(value), "__getattr__") else None


def create(items: object, fields: dict[str, Any]) -> StandIn:
    """If the object wasn't stored as a dict, it gets the items of its body."""
    stand_in = StandIn(next((it for it in (items, *map(fields.get, _BODIES)) if isinstance(it, dict)), {}))
    vars(stand_in).update(fields)
    return stand_in
