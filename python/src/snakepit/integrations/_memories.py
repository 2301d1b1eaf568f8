"""How the store for LangGraph keeps its items. Nothing here sends requests: all functions yield steps.

A namespace is one session. Its items are spread over `_BUCKETS` variables by the hash of their key, so their
number is not limited by that of variables. A bucket is a list of texts, or a reference to parts that have
this list. Each text is the JSON of `[key, created, updated, value]`, so items do not affect each other.

Sealed jobs add a session per subject; see `_memory_shares`. Their writes move an item to their own share.
While an item is in several shares, the newest copy counts.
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
from snakepit.errors import Denied, Invalid
from snakepit.integrations import _parts
from snakepit.integrations._memory_shares import (
    inherited_share,
    namespace_id,
    own_share,
    sealed_shares,
    unless_erased,
)
from snakepit.integrations._sealing import SEALED, allow_writes, calling_subject, is_erased, sealed_caller
from snakepit.integrations._storage import (
    Commit,
    all_sessions,
    create_session,
    despite_conflicts,
    digest,
    find_variable,
    find_variables,
    name_for,
    seen,
)

Namespace = tuple[str, ...]
# Stored items by their key.
Entries = dict[str, list[Any]]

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
        changes: dict[tuple[Namespace, str], tuple[Any, str]] = {}
        for op in ops:
            if not isinstance(op, (GetOp, PutOp, SearchOp, ListNamespacesOp)):
                raise Invalid(f"a {type(op).__name__} is not a store operation, so nothing was done")
            # Before langgraph-checkpoint 4.3, no store checks the labels in a batch.
            if hasattr(base, "validate_op_namespace"):
                base.validate_op_namespace(op)
            if isinstance(op, PutOp):
                value = None if op.value is None else _to_json(op.value)
                changes[tuple(op.namespace), op.key] = value, _now()
        results: list[Result] = []
        for op in ops:
            results.append((yield from self._read(op)))  # noqa: PERF401
        for (namespace, key), (value, now) in changes.items():
            yield from self._write(namespace, key, value, now)
        return results

    def _read(self, op: Op) -> Steps[Result]:
        if isinstance(op, GetOp):
            entries = yield from self._get(op.namespace, op.key)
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

    def _get(self, namespace: Namespace, key: str) -> Steps[Entries]:
        scope = self._scope(namespace)
        read = functools.partial(_read_entries, bucket=_bucket_of(key))
        shares = yield from _read_shares(scope, (yield from sealed_shares(scope)), read)
        if len(shares) > 1 and not any(key in entries for _, entries in shares):
            # It may have just moved to a share that was already read.
            shares = yield from _read_shares(scope, (yield from sealed_shares(scope)), read)
        return _newest(shares)

    def _search(self, op: SearchOp) -> Steps[list[SearchItem]]:
        best: list[SearchItem] = []
        for namespace in (yield from self._namespaces(tuple(op.namespace_prefix))):
            scope = self._scope(namespace)
            shares = yield from _read_shares(scope, (yield from sealed_shares(scope)), _read_all)
            for entry in _newest(shares).values():
                if all(_matches(entry[3].get(key), wanted) for key, wanted in (op.filter or {}).items()):
                    best.append(_to_item(SearchItem, namespace, entry))  # noqa: PERF401
            best.sort(key=lambda item: (item.updated_at, item.namespace, item.key), reverse=True)
            del best[op.offset + op.limit :]
        return best[op.offset :]

    def _namespaces(self, start: Namespace) -> Steps[list[Namespace]]:
        """The namespaces that begin with these labels and have items."""
        found = set()
        pattern = f"{self._scope(start[:_LABELS_MAX]).id}*"
        for info in [*(yield from all_sessions(pattern)), *(yield from all_sessions(SEALED + pattern))]:
            if info.variables and "namespace" in info.metadata:
                namespace = tuple(json.loads(info.metadata["namespace"]))
                # The pattern also matches longer labels, and the sessions of a store with a longer prefix.
                if namespace[: len(start)] != start or namespace_id(info.id) != self._scope(namespace).id:
                    continue
                if namespace not in found and not (info.subject and (yield from is_erased(info.id))):
                    found.add(namespace)
        return sorted(found)

    def _write(self, namespace: Namespace, key: str, value: Any, now: str) -> Steps[None]:
        """Store an item, or delete it if `value` is None."""
        scope, bucket = self._scope(namespace), _bucket_of(key)
        sealed = yield from sealed_shares(scope)
        copies = []
        if sealed or value is None or sealed_caller():
            shares = yield from _read_shares(scope, sealed, functools.partial(_read_entries, bucket=bucket))
            copies = [(share, entries) for share, entries in shares if key in entries]
        earlier = _newest(copies)

        def create(share: Scope) -> Steps[bool]:
            return create_session(share, None, {"namespace": namespace})

        def put(entries: Entries) -> Entries:
            created = entries.pop(key, earlier.get(key, (key, now)))[1]
            return entries | {key: [key, created, now, value]}

        if value is not None:
            if subject := (yield from calling_subject()):
                own = yield from own_share(scope, sealed, subject, create)
            else:
                own = inherited_share(scope, sealed, namespace, [share for share, _ in copies])
            yield from _change_bucket(own, bucket, put, lambda: create(own))
            copies = [(share, entries) for share, entries in copies if share.id != own.id]
        for share, entries in copies:
            allow_writes(share)
            yield from _change_bucket(share, bucket, functools.partial(_without, entries[key]))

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


def _read_entries(scope: Scope, bucket: str) -> Steps[Entries]:
    return (yield from despite_conflicts(lambda: _read_bucket(scope, bucket)))[1]


def _read_shares(
    scope: Scope, sealed: list[Scope], read: Callable[[Scope], Steps[Entries]]
) -> Steps[list[tuple[Scope, Entries]]]:
    found: list[tuple[Scope, Entries]] = []
    for share in (scope, *sealed):
        try:
            found.append((share, (yield from unless_erased(share, read(share), {}))))
        except Denied:
            # A user's patterns may allow only the sealed ids.
            if share is not scope or not sealed:
                raise
    return found


def _newest(shares: list[tuple[Scope, Entries]]) -> Entries:
    copies = (entry for _, entries in shares for entry in entries.values())
    return {entry[0]: entry for entry in sorted(copies, key=lambda entry: entry[2])}


def _without(copy: list[Any], entries: Entries) -> Entries:
    """Keeps an item that was updated since its copy was read, because that writer may remove ours."""
    return {key: entry for key, entry in entries.items() if (key, entry[2]) != (copy[0], copy[2])}


def _change_bucket(
    scope: Scope, bucket: str, change: Callable[[Entries], Entries], create: _parts.Create | None = None
) -> Steps[None]:
    def write() -> Steps[None]:
        variable, before = yield from _read_bucket(scope, bucket)
        entries = change(before.copy())
        if entries == before:
            return

        def build(upload: _parts.Upload) -> Steps[Commit]:
            commit = Commit(scope, seen(bucket, variable))
            commit.delete(*_parts.lists_of([variable.value] if variable else []))
            if not entries:
                return commit.delete(bucket)
            texts = [_parts.pack(entry).value.decode() for entry in entries.values()]
            return commit.set(bucket, (yield from upload.fit([_parts.pack(texts)]))[0])

        yield from _parts.write(scope, build, create)

    return despite_conflicts(write)


def _to_entry(text: str) -> Any:
    return _parts.unpack(_encoding.decode_json(text.encode()))


def _read_all(scope: Scope) -> Steps[Entries]:
    entries: list[list[Any]] = []
    for variable in (yield from find_variables(scope, "items/*")):
        if _parts.lists_of([variable.value]):
            read = functools.partial(_read_bucket, scope, variable.name)
            entries += (yield from despite_conflicts(read))[1].values()
        else:
            entries += map(_to_entry, _parts.unpack(variable.value))
    return {entry[0]: entry for entry in entries}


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
