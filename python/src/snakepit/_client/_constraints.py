"""Refuses constraints that a variable's type doesn't check. Over gRPC, nodes accept them for Elixir."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from snakepit._keywords import describe_unknown
from snakepit._running import has_safe_defaults
from snakepit.errors import Invalid

# `node/client/src/constraints.rs` has the same table.
CONSTRAINTS: Final[Mapping[str, tuple[str, ...]]] = {
    "float": ("min", "max"),
    "integer": ("min", "max"),
    "string": ("min_length", "max_length", "pattern", "enum"),
    "choice": ("choices",),
    "module": ("allowed_modules",),
    "embedding": ("dimensions",),
    "tensor": ("shape",),
    **dict.fromkeys(("boolean", "map", "list", "null", "bytes", "any"), ()),
}


def check_constraints(type_name: str, constraints: Mapping[str, Any] | None) -> None:
    """Raise Invalid for a constraint that would have no effect. The node reports other mistakes."""
    if type_name not in CONSTRAINTS or not isinstance(constraints, Mapping) or not has_safe_defaults():
        return
    if problem := describe_unknown(constraints, CONSTRAINTS[type_name]):
        raise Invalid(
            f"the type {type_name} has no constraint {problem}", hint=problem.partition("hint: ")[2]
        )
