"""Optimizations: a variable is locked for one writer, which must renew its lease."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Generic, NamedTuple, TypeVar

from snakepit._client._ops import variables
from snakepit._client._scope import Call, Scope, Steps, or_empty, require_success
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _methods
from snakepit._values._variable import to_datetime
from snakepit.errors import Denied, Refused

S = TypeVar("S")


class Lease(NamedTuple):
    """A lease on a variable's lock: the id that accompanies the holder's writes, and the expiry time."""

    id: str
    expires_at: datetime


@dataclass(frozen=True, slots=True)
class LockRequest:
    """A request to lock a variable. Sent again, it renews the lease."""

    scope: Scope
    name: str
    optimizer_id: str = ""
    lease_s: float = 0
    config: Mapping[str, str] = field(default_factory=dict)

    def start(self) -> Call[Lease]:
        """Lock the variable, or renew the lease."""
        return start(self.scope, self.name, self.optimizer_id, lease_s=self.lease_s, config=self.config)

    def owner_scope(self, lease: Lease) -> Scope:
        """The scope for writes by the owner of the lock."""
        return self.scope.with_metadata(((_methods.OPTIMIZATION_ID, lease.id),))


def lock_request(
    scope: Scope, name: str, *, optimizer_id: str, lease_s: float, config: Mapping[str, str] | None
) -> LockRequest:
    """Create a lock request, with a new optimizer id if none is given."""
    optimizer_id = optimizer_id or f"optimizer-{uuid.uuid4()}"
    return LockRequest(scope, name, optimizer_id, lease_s, dict(or_empty(config)))


def start(
    scope: Scope, name: str, optimizer_id: str, *, lease_s: float, config: Mapping[str, str] | None
) -> Call[Lease]:
    """Lock a variable."""
    request = pb.StartOptimizationRequest(
        session_id=scope.id,
        variable_identifier=name,
        optimizer_id=optimizer_id,
        optimizer_config=or_empty(config),
        lease_ms=round(lease_s * 1000),
    )
    return scope.call(
        _methods.START_OPTIMIZATION,
        request,
        lambda response: Lease(require_success(response).optimization_id, to_datetime(response.expires_at)),
    )


def stop(scope: Scope, name: str, optimization_id: str, *, force: bool = False) -> Steps[Any]:
    """Unlock a variable. Returns its value, or None if the caller may not read it."""
    request = pb.StopOptimizationRequest(
        session_id=scope.id, variable_identifier=name, force=force, optimization_id=optimization_id
    )
    response = yield scope.call(_methods.STOP_OPTIMIZATION, request, lambda response: response)
    if not response.success:
        raise Refused(f"the optimization of {name} could not be stopped", hint="pass its id, or force=True")
    if response.HasField("final_value"):
        return scope.decode(response.final_value, response.final_binary_value)
    try:
        # A long list does not fit into the response.
        return (yield from variables.get(scope, name))
    except Denied:
        return None


class OptimizationState(Generic[S]):
    """What `Optimization` and `AsyncOptimization` know without a request."""

    __slots__ = ("_lease", "_request", "_sender", "_value", "_version")

    def __init__(self, sender: S, request: LockRequest) -> None:
        self._sender = sender
        self._request = request
        self._lease: Lease | None = None
        self._value: Any = None
        self._version = 0

    @property
    def name(self) -> str:
        """The name of the locked variable."""
        return self._request.name

    @property
    def id(self) -> str:
        """The id that accompanies the lock holder's writes. Raises Refused outside the `with` block."""
        return self._active_lease().id

    @property
    def optimizer_id(self) -> str:
        """Identifies the lock holder. A new optimization with the same optimizer id takes over the lock."""
        return self._request.optimizer_id

    @property
    def expires_at(self) -> datetime:
        """When the lock expires, as of its acquisition or last `renew`. Writes also extend the lock."""
        return self._active_lease().expires_at

    @property
    def value(self) -> Any:
        """The value last set, or else the value at locking time. After the block, the final value."""
        return self._value

    @property
    def version(self) -> int:
        """The version of `value`."""
        return self._version

    def _active_lease(self) -> Lease:
        if self._lease is None:
            raise Refused(
                f"{self._request.name} is not locked by this object", hint="use it in a `with` block"
            )
        return self._lease

    def _record(self, value: Any, version: int) -> int:
        self._value, self._version = value, version
        return version


keep_stored_path(__name__)
