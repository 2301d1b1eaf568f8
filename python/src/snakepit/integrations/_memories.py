"""How the store for LangGraph keeps its items. Nothing here sends requests: all functions yield steps.

A namespace is one session. Its items are spread over `_BUCKETS` variables by the hash of their key, so their
number is not limited by that of variables. A bucket is a list of texts, or a reference to parts that have
this list. Each text is the JSON of `[key, created, updated, value]`, so items do not affect each other.
"""

from __future__ import annotations

import functools
import json
import operator
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from langgraph.store import base
from langgraph.store.base import (
    GetOp,
    Item,
    ListNamespacesOp,
    MatchCondition,
    Op,
    PutOp,
    Result,
    SearchItem,
    SearchOp,
)

from snakepit._client._scope import Scope, Steps
from snakepit._values import _encoding
from snakepit._values._variable import Variable
from snakepit.errors import Invalid
from snakepit.integrations import _parts
from snakepit.integrations._sealing import locate, locate_for_write
from snakepit.integrations._storage import (
    Commit,
    all_chats,
    create_session,
    despite_conflicts,
    digest,
    find_variable,
    find_variables,
    name_for,
    seen,
)

Namespace = tuple[str, ...]

# With a list of parts for each, they stay below the default limit of variables.
_BUCKETS: Final = 2048
# The number of labels that are readable in the id of a session.
_LABELS_MAX: Final = 3
_ORDERS: Final[Mapping[str, Callable[[Any, Any], bool]]] = {
    "$gt": operator.gt,
    "$gte": operator.ge,
    "$lt": operator.lt,
    "$lte": operator.le,
}


class Memories:
    """The items with one prefix."""

    def __init__(self, prefix: str) -> None:
        self._prefix = f"{prefix}langgraph-store/"

    def batch(self, batch: Iterable[Op]) -> Steps[list[Result]]:
        """Run all reads, and then all writes, like LangGraph's own stores."""
        ops = list(batch)
        changes: dict[tuple[Namespace, str], dict[str, Any]] = {}
        for op in ops:
            if not isinstance(op, (GetOp, PutOp, SearchOp, ListNamespacesOp)):
                raise Invalid(f"a {type(op).__name__} is not a store operation, so nothing was done")
            # Before langgraph-checkpoint 4.3, no store checks the labels in a batch.
            if hasattr(base, "validate_op_namespace"):
                base.validate_op_namespace(op)
            if isinstance(op, PutOp):
                value = None if op.value is None else _to_json(op.value)
                changes.setdefault((tuple(op.namespace), _bucket_of(op.key)), {})[op.key] = value, _now()
        results: list[Result] = []
        for op in ops:
            results.append((yield from self._read(op)))  # noqa: PERF401
        for (namespace, bucket), values in changes.items():
            yield from self._write(namespace, bucket, values)
        return results

    def _read(self, op: Op) -> Steps[Result]:
        if isinstance(op, GetOp):
            scope = yield from locate(self._scope(op.namespace))
            _, entries = yield from despite_conflicts(lambda: _read_bucket(scope, _bucket_of(op.key)))
            return _to_item(Item, op.namespace, entries[op.key]) if op.key in entries else None
        if isinstance(op, SearchOp):
            return (yield from self._search(op))
        if isinstance(op, ListNamespacesOp):
            conditions = op.match_conditions or ()
            start = next((each.path for each in conditions if each.match_type == "prefix"), ())
            found = yield from self._namespaces(tuple(start[: start.index("*")] if "*" in start else start))
            matching = (each for each in found if all(_fits(each, condition) for condition in conditions))
            return sorted({each[: op.max_depth] for each in matching})[op.offset : op.offset + op.limit]
        return None

    def _search(self, op: SearchOp) -> Steps[list[SearchItem]]:
        best: list[SearchItem] = []
        for namespace in (yield from self._namespaces(tuple(op.namespace_prefix))):
            scope = yield from locate(self._scope(namespace))
            for entry in (yield from _read_all(scope)):
                if all(_matches(entry[3].get(key), wanted) for key, wanted in (op.filter or {}).items()):
                    best.append(_to_item(SearchItem, namespace, entry))  # noqa: PERF401
            best.sort(key=lambda item: (item.updated_at, item.namespace, item.key), reverse=True)
            del best[op.offset + op.limit :]
        return best[op.offset :]

    def _namespaces(self, start: Namespace) -> Steps[list[Namespace]]:
        """The namespaces that begin with these labels and have items."""
        found = []
        for plain_id, info in (yield from all_chats(f"{self._scope(start[:_LABELS_MAX]).id}*")).items():
            if info.variables and "namespace" in info.metadata:
                namespace = tuple(json.loads(info.metadata["namespace"]))
                # The pattern also matches longer labels, and the sessions of a store with a longer prefix.
                if namespace[: len(start)] == start and plain_id == self._scope(namespace).id:
                    found.append(namespace)
        return found

    def _write(self, namespace: Namespace, bucket: str, values: Mapping[str, Any]) -> Steps[None]:
        scope = yield from locate_for_write(self._scope(namespace))

        def write() -> Steps[None]:
            variable, entries = yield from _read_bucket(scope, bucket)
            if all(value is None and key not in entries for key, (value, _) in values.items()):
                return
            for key, (value, now) in values.items():
                created = entries.pop(key, (key, now))[1]
                if value is not None:
                    entries[key] = [key, created, now, value]

            def build(upload: _parts.Upload) -> Steps[Commit]:
                commit = Commit(scope, seen(bucket, variable))
                commit.delete(*_parts.lists_of([variable.value] if variable else []))
                if not entries:
                    return commit.delete(bucket)
                texts = [_parts.pack(entry).value.decode() for entry in entries.values()]
                return commit.set(bucket, (yield from upload.fit([_parts.pack(texts)]))[0])

            yield from _parts.write(
                scope, build, lambda: create_session(scope, None, {"namespace": namespace})
            )

        yield from despite_conflicts(write)

    def _scope(self, namespace: Namespace) -> Scope:
        names = [name_for(label) for label in namespace[:_LABELS_MAX]]
        if rest := namespace[_LABELS_MAX:]:
            names.append(f"~{digest(json.dumps(rest))}")
        return Scope(self._prefix + "/".join(names))


def _bucket_of(key: str) -> str:
    return f"items/{int(digest(key), 16) % _BUCKETS}"


def _now() -> str:
    return datetime.now(UTC).isoformat()


def _to_json(value: Mapping[str, Any]) -> Any:
    """A copy, as it will be read. A value that cannot be stored fails here, before anything is written."""
    return _parts.unpack(_encoding.decode(_parts.pack(dict(value))))


def _to_item(kind: type[Any], namespace: Namespace, entry: list[Any]) -> Any:
    key, created, updated, value = entry
    return kind(namespace=namespace, key=key, value=value, created_at=created, updated_at=updated)


def _read_bucket(scope: Scope, bucket: str) -> Steps[tuple[Variable | None, dict[str, list[Any]]]]:
    variable = yield from find_variable(scope, bucket)
    texts = [] if variable is None else (yield from _parts.read(scope, [variable.value]))[0]
    return variable, {entry[0]: entry for entry in map(_to_entry, texts)}


def _to_entry(text: str) -> Any:
    return _parts.unpack(_encoding.decode_json(text.encode()))


def _read_all(scope: Scope) -> Steps[list[list[Any]]]:
    entries: list[list[Any]] = []
    for variable in (yield from find_variables(scope, "items/*")):
        if _parts.lists_of([variable.value]):
            read = functools.partial(_read_bucket, scope, variable.name)
            entries += (yield from despite_conflicts(read))[1].values()
        else:
            entries += map(_to_entry, _parts.unpack(variable.value))
    return entries


def _fits(namespace: Namespace, condition: MatchCondition) -> bool:
    if condition.match_type not in ("prefix", "suffix"):
        raise Invalid(f"match_type {condition.match_type!r} is not known; use prefix or suffix")
    step = 1 if condition.match_type == "prefix" else -1
    pairs = zip(namespace[::step], condition.path[::step], strict=False)
    return len(namespace) >= len(condition.path) and all(wanted in ("*", label) for label, wanted in pairs)


def _matches(value: Any, wanted: Any) -> bool:
    """Whether a value matches a filter: operators, some keys of a map, all items of a list, or a value."""
    if isinstance(wanted, dict):
        if any(key.startswith("$") for key in wanted):
            return all(_compare(value, name, operand) for name, operand in wanted.items())
        return isinstance(value, dict) and all(_matches(value.get(key), item) for key, item in wanted.items())
    if isinstance(wanted, (list, tuple)):
        return isinstance(value, list) and len(value) == len(wanted) and all(map(_matches, value, wanted))
    return bool(value == wanted)


def _compare(value: Any, name: str, operand: Any) -> bool:
    if name in ("$eq", "$ne"):
        return bool(value == operand) == (name == "$eq")
    if name not in _ORDERS:
        raise Invalid(f"operator {name} is not known; use $eq, $ne, {', '.join(_ORDERS)}")
    try:
        return _ORDERS[name](float(value), float(operand))
    except (TypeError, ValueError):
        # Texts such as dates have an order too. A missing field matches nothing, as in a database.
        return isinstance(value, str) and isinstance(operand, str) and _ORDERS[name](value, operand)
