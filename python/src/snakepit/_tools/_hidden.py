"""Stands in for hidden values, which are neither sent nor stored, so that a default never passes for one."""

from __future__ import annotations

import functools
import inspect
import sys
import threading
from types import MemberDescriptorType
from typing import Any, Final, NoReturn

from snakepit._tools._durable import mark_final
from snakepit.errors import Invalid

MASK: Final = "**********"
_MISSING: Final = object()
_guarding: Final = threading.Lock()


class Lost:
    """What an object holds in place of a hidden value. The class itself is the marker."""


def is_pydantic_secret(kind: type) -> bool:
    """Whether a class is `SecretStr` or one of its relatives."""
    return hasattr(kind, "get_secret_value") and any(it.__module__ == "pydantic.types" for it in kind.__mro__)


def lost_secret(kind: type) -> Any:
    """A secret of this class that can be printed and passed on, but not read."""
    secret: Any = object.__new__(_lost_secret_class(original_class(kind)))
    secret._secret_value = MASK
    return secret


def original_class(kind: type) -> type:
    """The class for which the class of a `lost_secret` stands. Any other class stands for itself."""
    return kind.__mro__[1] if kind.__module__ == __name__ else kind


@functools.cache
def _lost_secret_class(kind: type) -> type:
    def refuse(*_: object) -> NoReturn:
        raise _error(f"the value of this {kind.__name__}", "it is a secret")

    def get_secret_value(_: object) -> str:
        # pydantic reads a secret to write its mask.
        return MASK if sys._getframe(1).f_globals["__name__"] == "pydantic.types" else refuse()

    members = {
        "get_secret_value": get_secret_value,
        "__eq__": refuse,
        "__hash__": object.__hash__,
        "__module__": __name__,
        "__str__": lambda _: MASK,
        "__repr__": lambda _: f"{kind.__name__}({MASK!r})",
    }
    return type(kind.__name__, (kind,), members)


def guard(kind: type, name: str) -> None:
    """Make reading an attribute raise Invalid in those instances of a class in which it is `Lost`."""
    with _guarding:
        earlier = inspect.getattr_static(kind, name, _MISSING)
        if not isinstance(earlier, _Guard):
            type.__setattr__(kind, name, _Guard(name, earlier))


def read(value: Any, name: str, default: Any) -> Any:
    """Like `getattr`, but returns `Lost` instead of raising an error."""
    try:
        return getattr(value, name, default)
    except Invalid:
        return Lost


def has_own_descriptor(kind: type, name: str) -> bool:
    """Whether a class manages an attribute itself, such as a `cached_property` or an ORM's relationship."""
    member = inspect.getattr_static(kind, name, None)
    return hasattr(type(member), "__get__") and not isinstance(member, _Guard | MemberDescriptorType)


class _Guard:
    """A descriptor that leaves the attribute where it was: in a slot, in `__dict__`, or with pydantic."""

    def __init__(self, name: str, earlier: Any) -> None:
        self._name, self._earlier = name, earlier
        self._is_slot = isinstance(earlier, MemberDescriptorType)

    def __get__(self, instance: Any, owner: type) -> Any:
        if instance is None:
            value = self._earlier
        elif self._is_slot:
            value = self._earlier.__get__(instance, owner)
        else:
            value = self._holder(instance).get(self._name, self._earlier)
        if value is _MISSING:
            raise AttributeError(f"{owner.__name__} has no attribute {self._name!r}")
        if value is Lost:
            raise _error(f"{owner.__name__}.{self._name}", "it is excluded or private, or is no field")
        return value

    def __set__(self, instance: Any, value: Any) -> None:
        if self._is_slot:
            self._earlier.__set__(instance, value)
        else:
            self._holder(instance)[self._name] = value

    def __delete__(self, instance: Any) -> None:
        if self._is_slot:
            self._earlier.__delete__(instance)
        elif self._holder(instance).pop(self._name, _MISSING) is _MISSING:
            raise AttributeError(self._name)

    def _holder(self, instance: Any) -> dict[str, Any]:
        is_private = self._name in getattr(type(instance), "__private_attributes__", ())
        holder: dict[str, Any] = instance.__pydantic_private__ if is_private else vars(instance)
        return holder


def _error(subject: str, reason: str) -> Invalid:
    hint = "load it in the step or tool that needs it, or use an ordinary field if the log may keep it"
    return mark_final(Invalid(f"{subject} was neither sent nor stored, because {reason}; {hint}", hint=hint))
