"""A variable and its properties, read at one moment."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple, cast

from google.protobuf.timestamp_pb2 import Timestamp

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._values._codec import Codec
from snakepit._values._literals import VariableType

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Registered(NamedTuple):
    """The result of `Session.register`: the variable's id and its version, which starts at 1."""

    id: str
    version: int


@dataclass(frozen=True, slots=True)
class Dependency:
    """A dependency between variables: the other variable, and the kind (derives, requires or relates)."""

    variable: str
    kind: str


@dataclass(frozen=True, slots=True)
class Lock:
    """An optimizer's write lock on a variable. It expires at `expires_at` unless the lease is renewed."""

    optimizer_id: str
    config: Mapping[str, str]
    started_at: datetime
    expires_at: datetime


@dataclass(frozen=True, slots=True)
class Variable:
    """A variable's value and properties.

    `access` holds its access rules, and is empty if access is unrestricted. `lock` is None unless the
    variable is locked.
    """

    id: str
    name: str
    type: VariableType
    value: Any
    version: int
    constraints: Mapping[str, Any]
    metadata: Mapping[str, str]
    updated_at: datetime
    created_at: datetime
    access: Mapping[str, Any]
    dependencies: tuple[Dependency, ...] = ()
    dependents: tuple[Dependency, ...] = ()
    lock: Lock | None = None


def decode_variable(variable: pb.Variable, codec: Codec) -> Variable:
    """Decode a variable. Raises Invalid if its value cannot be read."""
    return Variable(
        id=variable.id,
        name=variable.name,
        type=cast(VariableType, variable.type),
        value=codec.decode(variable.value, variable.binary_value or None),
        version=variable.version,
        constraints=_object(variable.constraints_json),
        metadata=dict(variable.metadata),
        updated_at=to_datetime(variable.last_updated_at),
        created_at=to_datetime(variable.created_at),
        access=_object(variable.access_control_json),
        dependencies=decode_dependencies(variable.dependencies),
        dependents=decode_dependencies(variable.dependents),
        lock=_lock(variable.optimization_status),
    )


def decode_dependencies(messages: Sequence[pb.Dependency]) -> tuple[Dependency, ...]:
    """Decode dependencies."""
    return tuple(Dependency(message.variable, message.kind) for message in messages) if messages else ()


def to_datetime(timestamp: Timestamp) -> datetime:
    """Convert a timestamp to a time in UTC. `ToDatetime` takes several times as long."""
    return _EPOCH + timedelta(0, timestamp.seconds, timestamp.nanos // 1000)


def _object(text: str) -> Any:
    """Most variables have no constraints or access rules, and parsing would cost more than their value."""
    return {} if text in ("", "{}") else json.loads(text)


def _lock(status: pb.OptimizationStatus) -> Lock | None:
    if not status.optimizing:
        return None
    return Lock(
        optimizer_id=status.optimizer_id,
        config=dict(status.optimizer_config),
        started_at=to_datetime(status.started_at),
        expires_at=to_datetime(status.expires_at),
    )


keep_stored_path(__name__)
