"""Looks through decorators, partial functions and callable objects to the functions that they call."""

from __future__ import annotations

import functools
import inspect
import re
import typing
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator, Mapping
from types import FunctionType, MethodType
from typing import Any, Final

from snakepit._tools import _loop_runners
from snakepit._tools._annotations import annotations_of, has_lost_annotations, signature_of
from snakepit.errors import Invalid

_STREAMS: Final = (Iterator, Generator, AsyncIterator, AsyncGenerator)
# The same types in an annotation that is text. Their names may be imported for type checkers only.
_STREAM_TEXT: Final = re.compile(r"[\w.]*\b(Async)?(Iterator|Generator)\b")
# The objects of these modules have the documentation of their class.
_WITHOUT_DOC: Final = ("functools", "asgiref.sync")
# Parameters that Python fills in for methods.
BOUND: Final = ("self", "cls")
# A decorator can wrap itself, and some objects have every attribute.
_LAYERS_MAX: Final = 50


def name_of(function: object) -> str:
    """The name of a function; empty for objects that have none, such as `functools.partial`."""
    name = getattr(function, "__name__", "")
    return name if isinstance(name, str) else ""


def doc_of(function: Any) -> str:
    """The documentation of a function; for objects such as `functools.partial`, that of their function."""
    described = (layer for layer in layers(function) if type(layer).__module__ not in _WITHOUT_DOC)
    return next(filter(None, map(inspect.getdoc, described)), "")


def layers(function: Any) -> Iterator[Any]:
    """A callable, the callable that it calls, and so on, as far as this is known."""
    for _ in range(_LAYERS_MAX):
        yield function
        function = _inner(function)
        if function is None:
            return


def _inner(function: Any) -> Any:
    if isinstance(function, (functools.partial, functools.partialmethod)):
        return function.func
    if isinstance(function, (MethodType, staticmethod, classmethod)):
        return function.__func__
    if isinstance(function, type):
        return None
    if callable(wrapped := getattr(function, "__wrapped__", None)):
        return wrapped
    call = None if type(function) is FunctionType else _call_of(function)
    if call is None or not _hides_names(signature_of(call).parameters):
        return call
    # Decorators that are classes, such as asgiref's `async_to_sync`, may have only an attribute.
    attributes = (getattr(function, name, None) for name in ("func", "awaitable"))
    return next(filter(callable, attributes), call)


def is_decorated(function: Any) -> bool:
    """Whether a decorator may supply or take arguments, whatever the parameters of its function are."""
    return any(hasattr(layer, "__wrapped__") for layer in layers(function))


def _call_of(function: Any) -> FunctionType | None:
    """The method `__call__` of an object, if it is written in Python."""
    call = getattr(type(function), "__call__", None)  # noqa: B004
    return call if type(call) is FunctionType else None


def _hides_names(parameters: Mapping[str, inspect.Parameter]) -> bool:
    """Whether a function takes only `*args` and `**kwargs`, as many decorators do."""
    kinds = {parameter.kind for parameter in parameters.values() if parameter.name not in BOUND}
    return bool(kinds) and kinds <= {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}


def _own_code(layer: Any) -> FunctionType | None:
    """The function in Python that runs when this layer is called; None if it is not known."""
    if type(layer) is FunctionType:
        return layer
    # The package wrapt passes all other attributes on to the wrapped function.
    wrapper = getattr(layer, "_self_wrapper", None)
    return wrapper if type(wrapper) is FunctionType else _call_of(layer)


def is_async(function: Any) -> bool:
    """Whether a call must run on an event loop.

    A sync decorator of an async function usually passes its coroutine on, so the call is async. But the
    decorator can also run the coroutine itself, which is not possible on a running loop.
    """
    for layer in layers(function):
        code = _own_code(layer)
        if code is None:
            continue
        if inspect.iscoroutinefunction(code) or inspect.isasyncgenfunction(code):
            return True
        if _loop_runners.is_runner(layer) or _loop_runners.runs_coroutines(code):
            return False
    return False


def is_stream(function: Any) -> bool:
    """Whether a function or one that it calls is a generator, or has the annotation of an iterator."""
    codes = filter(None, map(_own_code, layers(function)))
    if any(inspect.isgeneratorfunction(code) or inspect.isasyncgenfunction(code) for code in codes):
        return True
    hint = annotations_of(annotated(function)).get("return")
    if isinstance(hint, str):
        return _STREAM_TEXT.match(hint) is not None
    return (typing.get_origin(hint) or hint) in _STREAMS


def annotated(function: Any) -> Any:
    """The class or function whose annotations describe the parameters."""
    for layer in layers(function):
        has_own = isinstance(layer, (type, FunctionType)) or "__annotations__" in getattr(
            layer, "__dict__", {}
        )
        if has_own and not has_lost_annotations(layer):
            return layer
    return function


def parameters_of(function: Any) -> Mapping[str, inspect.Parameter]:
    """The parameters of a callable. Raises Invalid if they are not known, as for some functions in C."""
    hidden: Mapping[str, inspect.Parameter] | None = None
    for layer in layers(function):
        try:
            parameters = signature_of(layer).parameters
        except (ValueError, TypeError):
            continue
        if isinstance(layer, functools.partial) or not _hides_names(parameters):
            return parameters
        hidden = parameters if hidden is None else hidden
    if hidden is not None:
        return hidden
    raise Invalid(
        f"the parameters of the tool {name_of(function) or repr(function)} are not known",
        hint="define a function with def that calls it, and mark that function with @tool",
    )


def places_of(function: Callable[..., Any]) -> dict[str, Any]:
    """The parameters that a decorator accepts by place only, and their defaults.

    Its function has names for them, which is all that callers see.
    """
    named = [p for p in parameters_of(function).values() if p.kind is p.POSITIONAL_OR_KEYWORD]
    if hasattr(function, "dispatch") and hasattr(function, "registry"):
        # `functools.singledispatch` chooses the function by the type of the first argument.
        return {parameter.name: parameter.default for parameter in named[:1]}
    try:
        own = signature_of(function, follow_wrapped=False).parameters.values()
    except (ValueError, TypeError):
        return {}
    kinds = {parameter.kind for parameter in own}
    if inspect.Parameter.VAR_POSITIONAL not in kinds or inspect.Parameter.VAR_KEYWORD in kinds:
        return {}
    own_names = {parameter.name for parameter in own}
    return {parameter.name: parameter.default for parameter in named if parameter.name not in own_names}


def take_places(arguments: dict[str, Any], places: Mapping[str, Any]) -> list[Any]:
    """Remove the arguments that must be passed by place, and return them in order. Defaults fill gaps."""
    given = [number for number, name in enumerate(places, 1) if name in arguments]
    values = []
    for name, default in list(places.items())[: max(given, default=0)]:
        value = arguments.pop(name, default)
        # The decorator itself supplies what has neither an argument nor a default.
        if value is not inspect.Parameter.empty:
            values.append(value)
    return values
