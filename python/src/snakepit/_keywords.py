"""Refuses keywords that would have no effect."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def describe_unknown(given: Iterable[str], valid: Collection[str]) -> str:
    """The first name that isn't valid, followed by a hint with the valid ones. Empty if all are valid."""
    unknown = next((str(name) for name in given if name not in valid), None)
    if unknown is None:
        return ""
    # Only errors need this module, and workers must start fast.
    import difflib

    similar = difflib.get_close_matches(unknown, valid, 1, 0.75)
    guess = f"did you mean {similar[0]}? " if similar else ""
    return f"{unknown}; hint: {guess}valid names: {', '.join(valid) or 'none'}"


def check_options(owner: str, given: Iterable[str], valid: Collection[str]) -> None:
    """Raise TypeError for an unknown option, as Python does for an unknown keyword."""
    if problem := describe_unknown(given, valid):
        raise TypeError(f"{owner} has no option {problem}")


def checks_options(advice: Mapping[str, str] | None = None) -> Callable[[F], F]:
    """Make a decorator list its options when it gets an unknown one. `advice` says where a name belongs."""

    def wrap(decorator: F) -> F:
        owner, valid = f"@{decorator.__name__}", list(inspect.signature(decorator).parameters)

        @functools.wraps(decorator)
        def checked(*positional: Any, **named: Any) -> Any:
            if problem := describe_unknown(named, valid):
                name = problem.partition(";")[0]
                way = (advice or {}).get(name, "put your own keys in metadata={…}")
                raise TypeError(f"{owner} has no option {problem}; {way}")
            return decorator(*positional, **named)

        return cast(F, checked)

    return wrap
