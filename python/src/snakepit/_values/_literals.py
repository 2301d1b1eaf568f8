"""Texts that have only a few values, so that type checkers find a misspelled one."""

from typing import Literal

Consistency = Literal["", "linearizable", "lease", "stale"]
"""How current a read must be. The empty text keeps the default."""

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
"""The type of a variable; see docs/reference/values.md."""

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
]
"""What an `Update` reports."""

VersionKind = Literal["value_change", "rollback", "registered", "list_change"]
"""What has created a `Version`."""
