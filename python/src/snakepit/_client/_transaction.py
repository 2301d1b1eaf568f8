"""Transactions: changes of a session that are written together, or not at all."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, MutableMapping
from typing import Any, Final, overload

from snakepit._client._aio_transaction_core import AsyncTransactionCore
from snakepit._client._draft import Draft
from snakepit._client._ops.variables import NO_DEFAULT
from snakepit._client._scope import Scope
from snakepit._client._sender import AsyncSender, Sender
from snakepit._client._traces import short_traces
from snakepit._client._transaction_core import TransactionCore
from snakepit._client._views import Attributes


class _Base:
    """What the sync and the asyncio class share: changes that need no request."""

    __slots__ = ()

    _draft: Draft

    @property
    def draft(self) -> Draft:
        """The reads and uncommitted writes of this transaction so far."""
        return self._draft

    @property
    def id(self) -> str:
        """The session's id."""
        return self._draft.scope.id

    @property
    def caller(self) -> str:
        """The principal that called the current tool, as recorded in the event log. Empty outside a tool."""
        return self._draft.scope.caller

    def __setitem__(self, name: str, value: Any) -> None:
        self._draft.set(name, value)

    def add(self, name: str, amount: float = 1) -> None:
        """Add a number to a variable without reading it, so it never conflicts. A missing one counts as 0."""
        self._draft.add(name, amount)

    def append(self, name: str, item: Any, *, keep_last: int | None = None) -> None:
        """Append an item to a list without reading it. A missing list counts as empty.

        `keep_last` caps the list at that many items, dropping the oldest ones.
        """
        self._draft.extend(name, (item,), keep_last)

    def extend(self, name: str, items: Iterable[Any], *, keep_last: int | None = None) -> None:
        """Append several items to a list."""
        self._draft.extend(name, items, keep_last)

    def keep_last(self, name: str, count: int) -> None:
        """Trim a list to its last `count` items without reading it."""
        self._draft.extend(name, (), count)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._draft.scope.session_id!r})"


@short_traces
class Transaction(TransactionCore, _Base, MutableMapping[str, Any]):
    """An optimistic transaction on a session: its writes commit atomically, unless its reads are outdated.

    A tool with a ``session: Transaction`` parameter receives one per call, and is rerun if it conflicts with
    another writer. `Session.transact` does the same for any function, and `Session.transaction` opens one for
    a `with` block. If your code raises an exception, nothing is written.

    A transaction is a mapping. If you read all its items or its length, it conflicts with any concurrent
    change to the session. Reads return copies, so ``session.setdefault("todo", []).append(x)`` doesn't store
    the item; use `append` instead.

    For unit tests, `Transaction({"x": 1})` creates a transaction with those variables that needs no cluster.
    """

    __slots__ = ()

    def __init__(self, values: Mapping[str, Any] | None = None) -> None:
        self._draft = Draft(Scope("test"), dict(values or {}))
        self._sender = Sender(None)  # type: ignore[arg-type]
        self._lock = contextlib.nullcontext()

    def _get(self, name: str, default: Any) -> Any:
        draft = self._draft
        with self._lock:
            if draft.is_at_hand(name):
                return draft.value(name, default)
            return self._sender.run(draft.get(name, default))

    @property
    def v(self) -> Attributes:
        """Attribute access to the variables: ``session.v.x = 1``."""
        return Attributes(self)

    # The inherited `get` and `pop` would take a missing session, also a KeyError, for a missing variable.

    def get(self, key: str, default: Any = None) -> Any:
        """Return a variable's value, or `default` if it doesn't exist."""
        return self._get(key, default)

    def pop(self, key: str, default: Any = NO_DEFAULT) -> Any:
        """Delete a variable and return its value. It must exist unless you pass `default`."""
        value = self.get(key, default)
        if key in self:
            del self[key]
        return value

    def setdefault(self, key: str, default: Any = None) -> Any:
        """Return a variable's value, first creating it with `default` if it doesn't exist."""
        return self._read(self._draft.setdefault(key, default, copy=False))

    @overload  # type: ignore[override]
    def update(self, values: Mapping[str, Any], /) -> None: ...
    @overload
    def update(self, name: str, function: Callable[[Any], Any], /, *, default: Any = ...) -> Any: ...
    def update(self, values: Any, function: Any = None, /, **options: Any) -> Any:
        """Set several variables, or update one with a function and return its new value.

        If the variable doesn't exist, the function receives `default`, if you pass one.
        """
        if function is None:
            super().update(values, **options)
            return None
        value = function(self._read(self._draft.get(values, **options)))
        self[values] = value
        return value

    def __getitem__(self, name: str) -> Any:
        return self._get(name, NO_DEFAULT)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._read(self._draft.exists(name))

    def __delitem__(self, name: str) -> None:
        self._read(self._draft.delete(name))

    def __iter__(self) -> Iterator[str]:
        return iter(self._read(self._draft.names()))

    def __len__(self) -> int:
        return len(self._read(self._draft.names()))

    def __bool__(self) -> bool:
        """Always True, without a request."""
        return True


@short_traces
class AsyncTransaction(AsyncTransactionCore, _Base):
    """A `Transaction` for asyncio. Await its reads; ``session["x"] = 1`` and `submit` are only buffered.

    Concurrent reads run sequentially, so use `get_many` to read several variables faster.
    """

    __slots__ = ()

    def __init__(self, values: Mapping[str, Any] | None = None) -> None:
        self._draft = Draft(Scope("test"), dict(values or {}))
        self._sender = AsyncSender(None)  # type: ignore[arg-type]
        self._lock = contextlib.nullcontext()

    async def get(self, name: str, default: Any = None) -> Any:
        """Return a variable's value, or `default` if it doesn't exist."""
        draft = self._draft
        async with self._lock:
            if draft.is_at_hand(name):
                return draft.value(name, default)
            return await self._sender.run(draft.get(name, default))

    async def exists(self, name: str) -> bool:
        """Return whether the variable exists."""
        return await self._read(self._draft.exists(name))

    async def setdefault(self, name: str, default: Any = None) -> Any:
        """Return a variable's value, first creating it with `default` if it doesn't exist."""
        return await self._read(self._draft.setdefault(name, default, copy=True))

    async def update(self, name: str, function: Callable[[Any], Any], /, **options: Any) -> Any:
        """Update one variable with a function and return its new value.

        If the variable doesn't exist, the function receives `default`, if you pass one.
        """
        value = function(await self._read(self._draft.get(name, **options)))
        self[name] = value
        return value

    async def delete(self, name: str) -> None:
        """Delete a variable. Raises VariableNotFoundError if it does not exist."""
        await self._read(self._draft.delete(name))

    async def names(self) -> list[str]:
        """Return all variable names. Any concurrent change to the session then causes a conflict."""
        return await self._read(self._draft.names())

    async def items(self) -> AsyncIterator[tuple[str, Any]]:
        """Return all names and values. Any concurrent change to the session then causes a conflict."""
        for name in await self.names():
            yield name, await self.get(name)


TRANSACTIONS: Final = (Transaction, AsyncTransaction)
