"""Changes of variables that several callers share: transactions, and small changes that need no read."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any, Concatenate, ParamSpec, TypeVar

from snakepit._client._ops import commits
from snakepit._client._scope import Scope
from snakepit._client._sender import AsyncSender, Sender
from snakepit._client._traces import short_traces
from snakepit._client._transaction import AsyncTransaction, Transaction
from snakepit.errors import Conflict

P = ParamSpec("P")
R = TypeVar("R")


@short_traces
class SharedChanges:
    """Methods of `Session`."""

    __slots__ = ()

    _scope: Scope
    _sender: Sender

    def setdefault(self, name: str, value: Any) -> Any:
        """The value. If the variable does not exist, it is created with `value`."""
        return self._sender.run(commits.setdefault(self._scope, name, value))

    def add(self, name: str, amount: float = 1) -> Any:
        """Add a number to a variable, and return the sum. A missing variable counts as 0."""
        return self._sender.run(commits.add(self._scope, name, amount))

    def append(self, name: str, item: Any, *, keep_last: int | None = None) -> int:
        """Add an item to the end of a list, and return its new length. A missing list counts as empty.

        With `keep_last`, the same change drops the oldest items, so that at most this many stay.
        """
        return self.extend(name, (item,), keep_last=keep_last)

    def extend(
        self,
        name: str,
        items: Iterable[Any],
        *,
        expected_length: int | None = None,
        keep_last: int | None = None,
    ) -> int:
        """Add items to the end of a list, and return its new length. See `append` for `keep_last`.

        With `expected_length`, raises Conflict if the list has a different length before.
        """
        steps = commits.extend(self._scope, name, items, expected_length=expected_length, keep_last=keep_last)
        return self._sender.run(steps)

    def keep_last(self, name: str, count: int) -> int:
        """Drop all but the last `count` items of a list, without reading it. Returns its new length."""
        return self.extend(name, (), keep_last=count)

    def last(self, name: str, count: int) -> list[Any]:
        """The last `count` items of a list, in order. Only these are read. A missing list counts as empty."""
        return self._sender.run(commits.last(self._scope, name, count))

    def pop_last(self, name: str) -> Any:
        """Remove the last item of a list, and return it. Raises IndexError if the list is empty."""
        return commits.only_item(name, self._sender.send(commits.pop_last(self._scope, name)))

    @contextlib.contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Changes that the end of the `with` block writes together. After an exception, nothing is written.

        Raises Conflict if a variable that the block has read was changed meanwhile; see `transact`.
        """
        transaction = Transaction.begin(self._sender, self._scope)
        yield transaction
        self._sender.run(commits.commit(transaction.draft))

    def transact(
        self, function: Callable[Concatenate[Transaction, P], R], /, *arguments: P.args, **named: P.kwargs
    ) -> R:
        """Call `function(transaction, …)`, write its changes together, and return its result.

        After a conflict with another writer, it runs again. Raises Conflict after 5 s of running time.
        """
        attempts = commits.Attempts()
        while True:
            attempts.begin()
            transaction = Transaction.begin(self._sender, self._scope)
            try:
                result = function(transaction, *arguments, **named)
                self._sender.run(commits.commit(transaction.draft))
            except Conflict as conflict:
                if not transaction.draft.is_outdated:
                    raise
                time.sleep(attempts.pause_s(conflict))
            else:
                return result


@short_traces
class AsyncSharedChanges:
    """The same methods of `AsyncSession`."""

    __slots__ = ()

    _scope: Scope
    _sender: AsyncSender

    async def setdefault(self, name: str, value: Any) -> Any:
        """The value. If the variable does not exist, it is created with `value`."""
        return await self._sender.run(commits.setdefault(self._scope, name, value))

    async def add(self, name: str, amount: float = 1) -> Any:
        """Add a number to a variable, and return the sum. A missing variable counts as 0."""
        return await self._sender.run(commits.add(self._scope, name, amount))

    async def append(self, name: str, item: Any, *, keep_last: int | None = None) -> int:
        """Add an item to the end of a list, and return its new length. A missing list counts as empty.

        With `keep_last`, the same change drops the oldest items, so that at most this many stay.
        """
        return await self.extend(name, (item,), keep_last=keep_last)

    async def extend(
        self,
        name: str,
        items: Iterable[Any],
        *,
        expected_length: int | None = None,
        keep_last: int | None = None,
    ) -> int:
        """Add items to the end of a list, and return its new length. See `append` for `keep_last`.

        With `expected_length`, raises Conflict if the list has a different length before.
        """
        steps = commits.extend(self._scope, name, items, expected_length=expected_length, keep_last=keep_last)
        return await self._sender.run(steps)

    async def keep_last(self, name: str, count: int) -> int:
        """Drop all but the last `count` items of a list, without reading it. Returns its new length."""
        return await self.extend(name, (), keep_last=count)

    async def last(self, name: str, count: int) -> list[Any]:
        """The last `count` items of a list, in order. Only these are read. A missing list counts as empty."""
        return await self._sender.run(commits.last(self._scope, name, count))

    async def pop_last(self, name: str) -> Any:
        """Remove the last item of a list, and return it. Raises IndexError if the list is empty."""
        return commits.only_item(name, await self._sender.send(commits.pop_last(self._scope, name)))

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[AsyncTransaction]:
        """Changes that the end of the block writes together. After an exception, nothing is written.

        Raises Conflict if a variable that the block has read was changed meanwhile; see `transact`.
        """
        transaction = AsyncTransaction.begin(self._sender, self._scope)
        yield transaction
        await self._sender.run(commits.commit(transaction.draft))

    async def transact(
        self,
        function: Callable[Concatenate[AsyncTransaction, P], Any],
        /,
        *arguments: P.args,
        **named: P.kwargs,
    ) -> Any:
        """Call `function(transaction, …)`, write its changes together, and return its result.

        After a conflict with another writer, it runs again. Raises Conflict after 5 s of running time.
        """
        attempts = commits.Attempts()
        while True:
            attempts.begin()
            transaction = AsyncTransaction.begin(self._sender, self._scope)
            try:
                result = function(transaction, *arguments, **named)
                if inspect.isawaitable(result):
                    result = await result
                await self._sender.run(commits.commit(transaction.draft))
            except Conflict as conflict:
                if not transaction.draft.is_outdated:
                    raise
                await asyncio.sleep(attempts.pause_s(conflict))
            else:
                return result
