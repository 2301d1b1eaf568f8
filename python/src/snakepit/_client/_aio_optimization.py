"""A lock that lets only one writer change a variable, as a context manager for asyncio."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, Self

from snakepit._client._ops import locks, variables
from snakepit._client._ops.locks import OptimizationState
from snakepit._client._sender import AsyncSender
from snakepit._client._traces import short_traces
from snakepit.errors import SnakepitError


@short_traces
class AsyncOptimization(OptimizationState[AsyncSender]):
    """An exclusive write lock on a variable, held until the block exits or the lease expires."""

    __slots__ = ()

    async def set(
        self, value: Any, *, expected_version: int = 0, metadata: Mapping[str, str] | None = None
    ) -> int:
        """Set the variable and renew the lease. Returns the new version."""
        call = variables.set_value(
            self._request.owner_scope(self._active_lease()),
            self.name,
            value,
            expected_version=expected_version,
            metadata=metadata,
        )
        return self._record(value, await self._sender.send(call))

    async def renew(self) -> datetime:
        """Renew the lease and return its new expiry time."""
        self._lease = await self._sender.send(self._request.start())
        return self._lease.expires_at

    async def __aenter__(self) -> Self:
        self._lease = await self._sender.send(self._request.start())
        try:
            steps = variables.variable(self._request.scope, self.name, bypass_cache=True)
            current = await self._sender.run(steps)
        except BaseException as error:
            await self.__aexit__(type(error), error, None)
            raise
        self._record(current.value, current.version)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        lease, self._lease = self._active_lease(), None
        # If the block raised an error, do not replace it with an error of unlocking.
        with contextlib.suppress(*((SnakepitError,) if kind else ())):
            steps = locks.stop(self._request.owner_scope(lease), self.name, lease.id)
            self._value = await self._sender.run(steps)
