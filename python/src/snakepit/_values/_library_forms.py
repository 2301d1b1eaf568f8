"""The forms of objects of other libraries, and of classes with a method such as `to_dict`. See `_forms`.

No library is imported here, because an object of a library can only exist if the library is imported.
"""

from __future__ import annotations

import io
import operator
from collections.abc import Callable, Iterator
from typing import Any, Final

from snakepit._values import _dates, _models, _tables
from snakepit._values._misfit import MisfitError, name_of

# In this order: pydantic's models and URLs; a class's own method; pandas; arrays and tensors; polars; dates
# and times.
_METHODS: Final = ("model_dump", "unicode_string", "to_dict", "tolist", "to_list", "isoformat")
# Methods that errors recommend, because their results can be large: those of tables of pyarrow, lazy frames
# of polars, sparse matrices and responses of HTTP.
_CONVERTERS: Final = ("to_pylist", "collect", "toarray", "json")


def form(value: Any) -> Any:
    """Convert an object to a value of a simpler type. Raises MisfitError if this is not possible."""
    kind = type(value)
    if hasattr(kind, "__pydantic_root_model__"):
        return _call(value, "model_dump", _models.python_form)
    if kind.__module__ == "numpy" and hasattr(value, "dtype"):
        value = _dates.listable(value)
    if _tables.is_scalar(kind):
        return _tables.scalar_form(value)
    if _tables.needs_lists(value):
        return _call(value, "to_dict", _tables.with_lists)
    for name in _METHODS:
        # Look the method up in the class, because some objects have every attribute.
        if callable(getattr(kind, name, None)):
            converted = _call(value, name, operator.methodcaller(name))
            if type(converted) is not kind:
                return converted
    fields = _fields(value)
    if fields is None:
        raise misfit(kind)
    return fields


def has_method(kind: type) -> bool:
    """Whether a class decides its form itself."""
    return any(hasattr(kind, name) for name in _METHODS)


def has_form(kind: type) -> bool:
    """Whether instances of a class have a form, apart from their content."""
    names = ("__attrs_attrs__", "__struct_encode_fields__", "toDict")
    return has_method(kind) or any(hasattr(kind, name) for name in names) or _tables.is_scalar(kind)


def misfit(kind: type) -> MisfitError:
    """The error for an instance of a class without a form."""
    return MisfitError(f"is of type {name_of(kind)}, which has no JSON form", _advice(kind))


def _call(value: Any, name: str, method: Callable[[Any], Any]) -> Any:
    try:
        return method(value)
    except Exception as error:
        method_name = f"{name_of(type(value))}.{name}()"
        reason = f"{type(error).__name__}: {error}"
        raise MisfitError(f"has no JSON form: {method_name} failed: {reason}") from error


def _fields(value: Any) -> dict[str, Any] | None:
    """The fields of an object of attrs, msgspec or DSPy."""
    kind = type(value)
    if isinstance(attributes := getattr(kind, "__attrs_attrs__", None), tuple):
        return {attribute.name: getattr(value, attribute.name) for attribute in attributes}
    if isinstance(getattr(kind, "__struct_encode_fields__", None), tuple):
        return _struct(value)
    if callable(getattr(kind, "toDict", None)) and callable(getattr(kind, "items", None)):
        return _prediction(value)
    return None


def _struct(value: Any) -> dict[str, Any]:
    """The fields of a struct of msgspec, with the names and the tag that it has in JSON."""
    config = value.__struct_config__
    fields = {} if config.tag is None else {config.tag_field: config.tag}
    for name, encoded_name in zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True):
        fields[encoded_name] = getattr(value, name)
    return fields


def _prediction(value: Any) -> dict[str, Any]:
    """The fields of a prediction of DSPy. If it has several completions, they are a further field."""
    fields = dict(value.items())
    has_completions = isinstance(getattr(type(value), "completions", None), property)
    completions = value.completions if has_completions else None
    if completions is not None and len(completions) > 1:
        fields.setdefault("completions", dict(completions.items()))
    return fields


def _advice(kind: type) -> str:
    # A file is also an iterator, and `tempfile` wraps its files.
    if issubclass(kind, io.IOBase) or kind.__name__ == "_TemporaryFileWrapper":
        return "send the bytes or text that its read() returns"
    if any(name_of(base) == "PIL.Image.Image" for base in kind.__mro__):
        return "save it to an io.BytesIO, and send the bytes"
    if issubclass(kind, Iterator):
        return "put it into list()"
    if kind.__module__.startswith("snakepit") and hasattr(kind, "id"):
        return "use its id"
    if callable(getattr(kind, "get_secret_value", None)):
        return "leave it out, for example with Field(exclude=True), or use its get_secret_value()"
    for name in _CONVERTERS:
        if callable(getattr(kind, name, None)):
            return f"call its method {name}()"
    return "use a dict or a dataclass in its place, or give its class a method to_dict()"
