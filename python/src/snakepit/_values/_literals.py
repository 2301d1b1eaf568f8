"""Literal string types, so that type checkers catch a misspelled value."""

from typing import Literal

Consistency = Literal["", "linearizable", "lease", "stale"]
"""The consistency level of a read. An empty string selects the default."""

VariableType = Literal[
    "float",
    "integer",
    "string",
    "boolean",
    "choice",
    "module",
    "embedding",
    "tensor",
    "map",
    "list",
    "null",
    "bytes",
    "any",
]
"""The type of a variable; see docs/reference/encoding.md."""

UpdateKind = Literal[
    "initial_value",
    "value_change",
    "rollback",
    "registered",
    "constraint_change",
    "deleted",
    "access_change",
    "dependency_change",
    "optimization_started",
    "optimization_stopped",
    "job",
    "list_change",
    "draft",
    "discard",
]
"""The kind of change that an `Update` reports."""

VersionKind = Literal["value_change", "rollback", "registered", "list_change"]
"""The kind of change that created a `Version`."""
