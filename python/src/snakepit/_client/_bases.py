"""The methods of sessions and programs that differ with asyncio. All others are generated from one source."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Awaitable, Callable, KeysView
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from snakepit._client._ops import commits, variables
from snakepit._client._ops.programs import Program
from snakepit._client._ops.sessions import SessionInfo
from snakepit._client._scope import Scope
from snakepit._client._sender import AsyncSender, Sender
from snakepit._client._traces import short_traces
from snakepit._client._transaction import AsyncTransaction, Transaction
from snakepit._client._views import AsyncViews, Attributes, Views
from snakepit._running import workflow_body, workflow_step
from snakepit._tools._durable import mark_final
from snakepit.errors import Conflict, Invalid, ProgramNotFoundError, Refused

P = ParamSpec("P")
R = TypeVar("R")


def _emit(scope: Scope, name: str, value: object) -> None:
    if (body := workflow_body.get()) is not None:
        body.refuse("the workflow's function can't emit", "use append, or move that into a step")
    try:
        if (step := workflow_step.get()) is None:
            raise Refused(
                "emit works only in a step of a @workflow",
                hint="in other jobs, use yield or append; "
                "in a step's thread, use contextvars.copy_context().run",
            )
        step.emit(scope.id, name, value)
    except (Invalid, Refused) as error:
        # Another try would pay for the same output again.
        mark_final(error)
        raise


def _missing(session: object, name: str) -> Any:
    message = f"{type(session).__name__!r} object has no attribute {name!r}"
    if name == "close":
        message += "; a session needs no closing: remove the call, or use delete_session() to delete its data"
    raise AttributeError(message, name=name, obj=session)


@short_traces
class SessionBase(Views):
    """The operators of `Session`, and its transactions of functions."""

    __slots__ = ()

    _scope: Scope
    _sender: Sender
    # Methods of the subclass.
    delete: Callable[..., None]
    exists: Callable[..., bool]
    info: Callable[..., SessionInfo]
    names: Callable[..., list[str]]
    put: Callable[..., int]

    if not TYPE_CHECKING:
        __getattr__ = _missing

    def transact(
        self, function: Callable[Concatenate[Transaction, P], R], /, *arguments: P.args, **named: P.kwargs
    ) -> R:
        """Run `function(transaction, …)`, commit its changes atomically, and return its result.

        If another writer causes a conflict, the function runs again. Raises Conflict once the attempts have
        taken 5 s in total, not counting the backoff between them.
        """
        if (body := workflow_body.get()) is not None:
            recorded: R = self._sender.send(body.transact(self._scope, function, arguments, named))
            return recorded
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

    def emit(self, name: str, value: object) -> None:
        """In a workflow's step, stream a value to the watches of the list `name` that ask for drafts.

        A string extends the `text` of the step's part, and any other value replaces its `data`. The part is
        appended to the list with the step's result, or discarded if the try fails. A try can emit 1 MiB of
        text, to at most 16 variables, and `data` can have 64 KiB. This never blocks.
        """
        _emit(self._scope, name, value)

    @property
    def v(self) -> Attributes:
        """Attribute access to the variables: ``session.v.x = 1``."""
        return Attributes(self)

    def keys(self) -> KeysView[str]:
        """Return all variable names without reading their values."""
        return dict.fromkeys(self.names()).keys()

    def __getitem__(self, name: str) -> Any:
        return self._sender.run(variables.get(self._scope, name))

    def __setitem__(self, name: str, value: Any) -> None:
        self.put(name, value)

    def __delitem__(self, name: str) -> None:
        self.delete(name)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self.exists(name)

    def __bool__(self) -> bool:
        """Always True, without a request: `if session:` tests whether there is a session object."""
        return True

    def __len__(self) -> int:
        """The number of variables, including those that the caller may not read."""
        return self.info().variables


@short_traces
class AsyncSessionBase(AsyncViews):
    """Python cannot await operators, so `AsyncSession` has none."""

    __slots__ = ()

    _scope: Scope
    _sender: AsyncSender
    names: Callable[..., Awaitable[list[str]]]

    if not TYPE_CHECKING:
        __getattr__ = _missing

    async def transact(
        self,
        function: Callable[Concatenate[AsyncTransaction, P], Any],
        /,
        *arguments: P.args,
        **named: P.kwargs,
    ) -> Any:
        """Run `function(transaction, …)`, commit its changes atomically, and return its result.

        If another writer causes a conflict, the function runs again. Raises Conflict once the attempts have
        taken 5 s in total, not counting the backoff between them.
        """
        if (body := workflow_body.get()) is not None:
            return await self._sender.send(body.transact(self._scope, function, arguments, named))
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

    def emit(self, name: str, value: object) -> None:
        """In a workflow's step, stream a value to the watches of the list `name` that ask for drafts.

        A string extends the `text` of the step's part, and any other value replaces its `data`. The part is
        appended to the list with the step's result, or discarded if the try fails. A try can emit 1 MiB of
        text, to at most 16 variables, and `data` can have 64 KiB. This never blocks, so don't await it.
        """
        _emit(self._scope, name, value)

    async def keys(self) -> AsyncIterator[str]:
        """Return all variable names without reading their values."""
        for name in await self.names():
            yield name


@short_traces
class ProgramsBase(Views):
    """The operators of `Programs`."""

    __slots__ = ()

    # Methods of the subclass.
    delete: Callable[..., bool]
    exists: Callable[..., bool]
    program: Callable[..., Program]
    put: Callable[..., int]

    def __getitem__(self, program_id: str) -> Any:
        return self.program(program_id).value

    def __setitem__(self, program_id: str, value: Any) -> None:
        self.put(program_id, value)

    def __delitem__(self, program_id: str) -> None:
        if not self.delete(program_id):
            raise ProgramNotFoundError(f"Program not found: {program_id}")

    def __contains__(self, program_id: object) -> bool:
        return isinstance(program_id, str) and self.exists(program_id)

    def __len__(self) -> int:
        return len(self.keys())


AsyncProgramsBase = AsyncViews
