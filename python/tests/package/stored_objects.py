"""One object of each class that programs can store. It runs with the package of every release.

``python stored_objects.py > stored/RELEASE.json`` records how a release stores them.
"""

from __future__ import annotations

import base64
import dataclasses
import importlib
import json
import pickle
from typing import Any

from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

import snakepit
from snakepit import errors


def _hidden(path: str) -> Any:
    """A class that is not exported, but that methods return."""
    module, _, name = path.rpartition(".")
    return getattr(importlib.import_module(f"snakepit.{module}"), name)


def records() -> dict[str, Any]:
    """An object of each dataclass. Its fields without a default contain their names."""
    kinds = [*(getattr(snakepit, name) for name in snakepit.__all__), _hidden("_ops.pools.Circuit")]
    return {
        kind.__name__: kind(
            **{field.name: field.name for field in dataclasses.fields(kind) if _is_required(field)}
        )
        for kind in kinds
        if isinstance(kind, type) and dataclasses.is_dataclass(kind)
    }


def _is_required(field: dataclasses.Field[Any]) -> bool:
    return field.default is field.default_factory is dataclasses.MISSING


def objects() -> dict[str, Any]:
    """All that can be pickled, including the functions and classes that pickled code refers to."""
    return {
        **records(),
        "Content": snakepit.Content("text"),
        "Items": _hidden("_pages.Items")([1]),
        "Lease": _hidden("_ops.locks.Lease")._make(_hidden("_ops.locks.Lease")._fields),
        "Registered": snakepit.Registered("id", 1),
        "ToolError": errors.ToolError("ValueError", "no"),
        "ToolMetadata": _hidden("_tool.ToolMetadata")("name"),
        "Versions": snakepit.Versions({"x": 1}, {"y": errors.Conflict("late")}),
        **{f"snakepit.{name}": getattr(snakepit, name) for name in snakepit.__all__ if name != "errors"},
    }


if __name__ == "__main__":
    stored = {
        "pickle": {name: pickle.dumps(value, 4) for name, value in objects().items()},
        "msgpack": {name: JsonPlusSerializer().dumps_typed(value)[1] for name, value in records().items()},
    }
    print(json.dumps(stored, default=lambda data: base64.b64encode(data).decode(), indent=1, sort_keys=True))
