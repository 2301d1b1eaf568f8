"""Reads the signatures and annotations of user code.

Python 3.14 evaluates annotations on access, which fails for names that are defined later or imported only for
type checkers. These functions tolerate such names, as older versions tolerate quoted ones.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, ForwardRef, get_annotations


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`."""
    if sys.version_info >= (3, 14):
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def annotations_of(owner: Any) -> dict[str, Any]:
    """The annotations of a callable, or of a class without its bases. Unresolvable ones are strings."""
    if sys.version_info >= (3, 14):
        hints = get_annotations(owner, format=Format.FORWARDREF)
        for name, hint in hints.items():
            if isinstance(hint, ForwardRef) and hint.__forward_module__ is None:
                hints[name] = get_annotations(owner, format=Format.STRING)[name]
        return hints
    return (
        inspect.get_annotations(owner) if isinstance(owner, type) else getattr(owner, "__annotations__", {})
    )


def has_lost_annotations(wrapper: Any) -> bool:
    """Whether `functools.wraps` has skipped annotations. Since 3.14, it doesn't copy assigned ones."""
    if sys.version_info >= (3, 14):
        inner = getattr(wrapper, "__wrapped__", None)
        wraps_function = isinstance(inner, (FunctionType, MethodType)) or hasattr(inner, "__wrapped__")
        return wraps_function and not annotations_of(wrapper)
    return False
