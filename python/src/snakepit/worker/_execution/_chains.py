"""Chains: atomic calls of one session that see the changes of those before them, ahead of their commits.

The worker only predicts what the node will store. Each commit names the predicted versions and values that
its call has read, and the state machine checks them. So a wrong prediction is only a conflict.
"""

from __future__ import annotations

import threading
from typing import Final

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._client._draft import Written
from snakepit._client._sent_values import Sent, Uncommitted
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.worker_v1_pb2 import Call, Result
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.worker._calls._invocation import Invocation

_CHAINS_MAX: Final = 32
_LINKS_MAX: Final = 32
_VALUE_BYTES_MAX: Final = 16 << 10
# All changes of one chain, with their names.
_NAMES_MAX: Final = 1024
_BYTES_MAX: Final = 1 << 20
_INTEGER: Final = f"{_encoding.URL_PREFIX}integer"
# A variable of any type keeps the type of its value if it can: after 0.5, a 2 becomes 2.0.
_MAY_BE_CONVERTED: Final = frozenset(
    (_encoding.URL_PREFIX + old, _encoding.URL_PREFIX + new)
    for old, new in (
        ("float", "integer"),
        ("float", "string"),
        ("integer", "float"),
        ("string", "boolean"),
        ("boolean", "integer"),
        ("boolean", "string"),
    )
)


class Chain:
    """What the links that have run have changed. Only one link at a time has it."""

    __slots__ = ("_bytes", "changes", "links", "state")

    def __init__(self, state: pb.SessionState) -> None:
        # A copy, because a part of a message keeps all of it in memory.
        self.state = state.SerializeToString()
        self.links = 0
        self.changes: dict[str, Uncommitted | None] = {}
        self._bytes = 0

    def add(self, sent: Sent, changes: list[tuple[str, Written]]) -> bool:
        """Add the changes of a link. False if later links would run in vain, or if there are too many."""
        for name, written in changes:
            change = self.changes[name] = _predict(sent, name, written)
            if change is None and name in sent.used:
                return False
            self._bytes += len(name)
            if change is not None and written.value is not None:
                self._bytes += len(written.value[0].value)
        return len(self.changes) <= _NAMES_MAX and self._bytes <= _BYTES_MAX


class Chains:
    """The chains that wait for their next link. A broken chain is not among them. For any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._chains: dict[int, Chain] = {}

    def take(self, call: Call) -> Chain | None:
        """The chain for a link that is about to run. None if it cannot continue it."""
        with self._lock:
            chain = self._chains.pop(call.chain, None)
        link, values = call.link, call.values
        if link == 1:
            return Chain(values.state)
        if chain is None or chain.links + 1 != link or not values.HasField("state"):
            return None
        return chain if chain.state == values.state.SerializeToString() else None

    def give_back(self, chain: Chain, invocation: Invocation, result: Result) -> None:
        """Keep the chain for the next link, unless this one has broken it."""
        sent, draft = invocation.sent, invocation.draft
        chain.links += 1
        if sent is None or sent.has_requested or result.outdated or invocation.stop_reason is not None:
            return
        # A job can be refused, and with it the changes that later links would rely on.
        if chain.links >= _LINKS_MAX or (draft is not None and draft.has_jobs):
            return
        if result.success and draft is not None and not chain.add(sent, draft.changes()):
            return
        with self._lock:
            self._chains[invocation.call.chain] = chain
            # The node does not say which link is the last one.
            if len(self._chains) > _CHAINS_MAX:
                del self._chains[next(iter(self._chains))]


def _predict(sent: Sent, name: str, written: Written) -> Uncommitted | None:
    """The variable after a change. None if only the node can know it."""
    if not sent.has(name):
        return None
    if name in sent.changes:
        change = sent.change(name)
        if change is None:
            return None
        before, reader = change
    else:
        before = sent.variables.get(name)
        if before is not None and _may_refuse(before):
            return None
        reader = sent.reader if before is not None and before.access_control_json else None
    if written.deleted:
        if not written.creates and written.keep is None:
            return Uncommitted(None, reader)
        before = None
    value = _new_value(before, written)
    if value is None or len(value.value) > _VALUE_BYTES_MAX:
        return None
    if before is None:
        return Uncommitted(pb.Variable(value=value, version=1, free_type=True), reader)
    old, new, is_free = before.value.type_url, value.type_url, before.free_type
    if old != new and (not is_free or (old, new) in _MAY_BE_CONVERTED):
        return None
    return Uncommitted(pb.Variable(value=value, version=before.version + 1, free_type=is_free), reader)


def _may_refuse(variable: pb.Variable) -> bool:
    """Whether a value of the right type can be refused. Tools rely on never seeing such a value."""
    return variable.constraints_json not in ("", "{}") or variable.optimization_status.optimizing


def _new_value(before: pb.Variable | None, written: Written) -> AnyMessage | None:
    if written.value is not None:
        value, payload = written.value
        return value if payload is None else None
    amount = written.amount
    if amount is None or amount.type_url != _INTEGER:
        return None
    if before is None:
        return amount
    if before.value.type_url != _INTEGER:
        return None
    try:
        return _encoding.encode(_encoding.decode(before.value) + _encoding.decode(amount))[0]
    except Invalid:
        return None
