# Generated from _aio_optimization.py by scripts/lib/sync_client.py. Do not edit.
"""A lock that lets only one writer change a variable, as a context manager."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, Self

from snakepit._client._ops import locks, variables
from snakepit._client._ops.locks import OptimizationState
from snakepit._client._sender import Sender
from snakepit._client._traces import short_traces
from snakepit.errors import SnakepitError


@short_traces
class Optimization(OptimizationState[Sender]):
    """An exclusive write lock on a variable, held until the block exits or the lease expires."""

    __slots__ = ()

    def set(self, value: Any, *, expected_version: int = 0, metadata: Mapping[str, str] | None = None) -> int:
        """Set the variable and renew the lease. Returns the new version."""
        call = variables.set_value(
            self._request.owner_scope(self._active_lease()),
            self.name,
            value,
            expected_version=expected_version,
            metadata=metadata,
        )
        return self._record(value, self._sender.send(call))

    def renew(self) -> datetime:
        """Renew the lease and return its new expiry time."""
        self._lease = self._sender.send(self._request.start())
        return self._lease.expires_at

    def __enter__(self) -> Self:
        self._lease = self._sender.send(self._request.start())
        try:
            steps = variables.variable(self._request.scope, self.name, bypass_cache=True)
            current = self._sender.run(steps)
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        self._record(current.value, current.version)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        lease, self._lease = self._active_lease(), None
        # If the block raised an error, do not replace it with an error of unlocking.
        with contextlib.suppress(*((SnakepitError,) if kind else ())):
            steps = locks.stop(self._request.owner_scope(lease), self.name, lease.id)
            self._value = self._sender.run(steps)
