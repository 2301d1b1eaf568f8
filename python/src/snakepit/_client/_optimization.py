"""A lock that lets only one writer change a variable, as a context manager."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from snakepit._client._ops import locks, variables
from snakepit._client._ops.locks import Lease, LockRequest
from snakepit._client._sender import AsyncSender, Sender
from snakepit._client._traces import short_traces
from snakepit.errors import Refused, SnakepitError

S = TypeVar("S")


class _Base(Generic[S]):
    """The state that the sync and the asyncio class share."""

    __slots__ = ("_lease", "_request", "_sender", "_value", "_version")

    def __init__(self, sender: S, request: LockRequest) -> None:
        self._sender = sender
        self._request = request
        self._lease: Lease | None = None
        self._value: Any = None
        self._version = 0

    @property
    def name(self) -> str:
        """The variable's name."""
        return self._request.name

    @property
    def id(self) -> str:
        """The optimization's id, sent with the owner's writes. Raises Refused outside of the `with` block."""
        return self._active_lease().id

    @property
    def optimizer_id(self) -> str:
        """Who optimizes. A new optimization with the same optimizer id takes over the lock."""
        return self._request.optimizer_id

    @property
    def expires_at(self) -> datetime:
        """When the lock ends, according to the last start or renewal. Writes extend the lock too."""
        return self._active_lease().expires_at

    @property
    def value(self) -> Any:
        """The value when the variable was locked, or the last value set; after the block, the final value."""
        return self._value

    @property
    def version(self) -> int:
        """The version of `value`."""
        return self._version

    def _active_lease(self) -> Lease:
        if self._lease is None:
            raise Refused(f"{self._request.name} is not locked by this object", hint="enter it with `with`")
        return self._lease

    def _record(self, value: Any, version: int) -> int:
        self._value, self._version = value, version
        return version


@short_traces
class Optimization(_Base[Sender]):
    """A lock on a variable: until the block or the lease ends, only this object can write the variable."""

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
        """Renew the lease. Returns its new end."""
        self._lease = self._sender.send(self._request.start())
        return self._lease.expires_at

    def __enter__(self) -> Self:
        self._lease = self._sender.send(self._request.start())
        try:
            current = self._sender.run(variables.variable(self._request.scope, self.name, bypass_cache=True))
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
            self._value = self._sender.run(locks.stop(self._request.owner_scope(lease), self.name, lease.id))


@short_traces
class AsyncOptimization(_Base[AsyncSender]):
    """`Optimization` for asyncio."""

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
        """Renew the lease. Returns its new end."""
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
