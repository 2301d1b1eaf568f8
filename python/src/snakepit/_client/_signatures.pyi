# Generated from signatures.py by scripts/lib/sync_client.py. Do not edit.
# mypy: disable-error-code="overload-overlap, overload-cannot-match"
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any, Never, ParamSpec, Protocol, Self, TypeVar, overload

from snakepit import (
    AsyncJob,
    AsyncSession,
    AsyncToolStream,
    CallOptions,
    CallResult,
    Job,
    JobOptions,
    Session,
    StreamChunk,
    ToolStream,
)

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

# These match the name of the first parameter. Its type is not enough: a session also fits `value: Any`.
class WithSession(Protocol[P, R_co]):
    def __call__(self, session: Never, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

class WithCtx(Protocol[P, R_co]):
    def __call__(self, ctx: Never, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

# No function fits this with `Never`, but all come close. So mypy names it, instead of listing every overload.
class ToolThatTakesTheseArguments(Protocol[R_co]):
    @property
    def __name__(self) -> R_co: ...

class Method:
    def __init__(self, method: object) -> None: ...
    @overload
    def __get__(self, instance: None, owner: type, /) -> Callable[..., Any]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None, /) -> Self: ...

class ClientCall(Method):
    @overload
    def __call__(
        self,
        tool: str,
        /,
        session: Session | str | None = None,
        *,
        options: CallOptions = ...,
        **arguments: Any,
    ) -> CallResult:
        """Call a tool and wait for its result. Raises ToolError if the tool raises an exception.

        Use `options` to set the timeout, pool, idempotency and more. If you omit `options`, you can pass them
        as keywords instead: ``call("train", pool="gpu", x=1)``. If the tool has a parameter with the same
        name as such an option, the call raises Invalid: pass `options`, so that every keyword is an argument.
        Only `idempotency_key` and `request_id` can be both. Use `call_with` to pass an argument named
        `session` or `options`.

        For a typed call, pass the function instead of its name: ``call(step, session, rate=0.2)``. Arguments
        can then be positional, and type checkers verify them. The result is converted to the tool's return
        type, and WrongResult is raised if it doesn't match. Set options with `CallOptions.bind`. See "Typed
        calls" in docs/guides/tools.md.
        """
    @overload
    def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> CallResult: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[Any]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Generator[R, Never]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Generator[R, Never]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Generator[R, Never]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Generator[object, Never, R]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Generator[object, Never, R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Generator[object, Never, R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Awaitable[R]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Awaitable[R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Awaitable[R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self, tool: Callable[P, R], session: Session | str | None = None, /, *args: P.args, **kwargs: P.kwargs
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, R], session: Session | str | None, /, *args: P.args, **kwargs: P.kwargs
    ) -> CallResult[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, R], session: Session | str | None, /, *args: P.args, **kwargs: P.kwargs
    ) -> CallResult[R]: ...

class ClientStream(Method):
    @overload
    def __call__(
        self,
        tool: str,
        /,
        session: Session | str | None = None,
        *,
        options: CallOptions = ...,
        **arguments: Any,
    ) -> ToolStream:
        """Call a streaming tool and iterate over the values it yields.

        Closing the iterator cancels the call. Use `stream(...).chunks()` to get sequence numbers as well. If
        the tool raises an exception, you receive the values it has already yielded, and then ToolError is
        raised. If a node fails and the pool's `journal` setting is `full`, the stream either resumes without
        gaps or duplicates, or raises an error that explains why it can't.

        A durable tool runs as a job, as in `Job.stream`, and continues if you close the iterator. Only such a
        stream accepts an `idempotency_key`.

        Options and arguments work as in `call`; see also `stream_with`. If you pass the function instead of
        its name, values are converted to the type it yields.
        """
    @overload
    def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> ToolStream: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ToolStream[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ToolStream[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ToolStream[Any]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ToolStream[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ToolStream[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> ToolStream[R]: ...

class ClientSubmit(Method):
    @overload
    def __call__(
        self,
        tool: str,
        /,
        session: Session | str | None = None,
        *,
        options: JobOptions = ...,
        **arguments: Any,
    ) -> Job:
        """Run a tool as a background job. Returns once a quorum of nodes has stored the job on disk.

        A submitted job survives crashes of the client, the worker and the node. `JobOptions` controls whether
        an interrupted attempt is retried. The job's arguments and result are kept in the event log,
        even after its session ends.

        If you omit `options`, you can pass any option except `principal` as a keyword:
        ``submit("train", delay_s=60, x=1)``. If the tool has a parameter with the same name as such an
        option, the submit raises Invalid: pass `options`, so that every keyword is an argument. Only
        `job_name` can be both. Use `submit_with` to pass an argument named `session` or `options`.

        Raises NotFound if the tool doesn't exist, and Invalid for unknown or missing arguments. Both checks
        are skipped if you specify `pool`.

        As with `call`, you can pass the function instead of its name, and set options with `JobOptions.bind`.
        """
    @overload
    def __call__(self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any) -> Job: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Generator[R, Never]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Generator[R, Never]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Generator[R, Never]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Generator[object, Never, R]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Generator[object, Never, R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Generator[object, Never, R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Awaitable[R]],
        session: Session | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Awaitable[R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Awaitable[R]],
        session: Session | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: Callable[P, R], session: Session | str | None = None, /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, R], session: Session | str | None, /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, R], session: Session | str | None, /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...

class SessionSubmit(Method):
    @overload
    def __call__(self, tool: str, /, *, options: JobOptions = ..., **arguments: Any) -> Job:
        """Run a tool as a background job in this session. See `Client.submit`."""
    @overload
    def __call__(self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any) -> Job: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(self, tool: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(self, tool: WithCtx[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(self, tool: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(self, tool: WithCtx[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(self, tool: WithSession[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...

class TransactionSubmit(Method):
    @overload
    def __call__(self, tool: str, /, *, options: JobOptions = ..., **arguments: Any) -> Job:
        """Submit a job as part of the transaction. Nothing is sent, and no job exists, until the commit.

        If the job is rejected, so is the whole transaction. See `Client.submit`.
        """
    @overload
    def __call__(self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any) -> Job: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[Any]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Job[R]: ...
    @overload
    def __call__(self, tool: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(self, tool: WithCtx[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Job[R]: ...
    @overload
    def __call__(self, tool: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(self, tool: WithCtx[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def __call__(self, tool: WithSession[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...

class AsyncClientCall(Method):
    @overload
    async def __call__(
        self,
        tool: str,
        /,
        session: AsyncSession | str | None = None,
        *,
        options: CallOptions = ...,
        **arguments: Any,
    ) -> CallResult:
        """Call a tool and wait for its result. Raises ToolError if the tool raises an exception.

        Use `options` to set the timeout, pool, idempotency and more. If you omit `options`, you can pass them
        as keywords instead: ``call("train", pool="gpu", x=1)``. If the tool has a parameter with the same
        name as such an option, the call raises Invalid: pass `options`, so that every keyword is an argument.
        Only `idempotency_key` and `request_id` can be both. Use `call_with` to pass an argument named
        `session` or `options`.

        For a typed call, pass the function instead of its name: ``call(step, session, rate=0.2)``. Arguments
        can then be positional, and type checkers verify them. The result is converted to the tool's return
        type, and WrongResult is raised if it doesn't match. Set options with `CallOptions.bind`. See "Typed
        calls" in docs/guides/tools.md.
        """
    @overload
    async def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> CallResult: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[Any]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[Any]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[Any]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Generator[R, Never]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Generator[R, Never]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Generator[R, Never]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Generator[object, Never, R]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Generator[object, Never, R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Generator[object, Never, R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Awaitable[R]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Awaitable[R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Awaitable[R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, R],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self, tool: WithCtx[P, R], session: AsyncSession | str | None, /, *args: P.args, **kwargs: P.kwargs
    ) -> CallResult[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, R],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> CallResult[R]: ...

class AsyncClientStream(Method):
    @overload
    def __call__(
        self,
        tool: str,
        /,
        session: AsyncSession | str | None = None,
        *,
        options: CallOptions = ...,
        **arguments: Any,
    ) -> AsyncToolStream:
        """Call a streaming tool and iterate over the values it yields.

        Closing the iterator cancels the call. Use `stream(...).chunks()` to get sequence numbers as well. If
        the tool raises an exception, you receive the values it has already yielded, and then ToolError is
        raised. If a node fails and the pool's `journal` setting is `full`, the stream either resumes without
        gaps or duplicates, or raises an error that explains why it can't.

        A durable tool runs as a job, as in `Job.stream`, and continues if you close the iterator. Only such a
        stream accepts an `idempotency_key`.

        Options and arguments work as in `call`; see also `stream_with`. If you pass the function instead of
        its name, values are converted to the type it yields.
        """
    @overload
    def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> AsyncToolStream: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncToolStream[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncToolStream[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncToolStream[Any]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncToolStream[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncToolStream[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncToolStream[R]: ...

class AsyncClientSubmit(Method):
    @overload
    async def __call__(
        self,
        tool: str,
        /,
        session: AsyncSession | str | None = None,
        *,
        options: JobOptions = ...,
        **arguments: Any,
    ) -> AsyncJob:
        """Run a tool as a background job. Returns once a quorum of nodes has stored the job on disk.

        A submitted job survives crashes of the client, the worker and the node. `JobOptions` controls whether
        an interrupted attempt is retried. The job's arguments and result are kept in the event log,
        even after its session ends.

        If you omit `options`, you can pass any option except `principal` as a keyword:
        ``submit("train", delay_s=60, x=1)``. If the tool has a parameter with the same name as such an
        option, the submit raises Invalid: pass `options`, so that every keyword is an argument. Only
        `job_name` can be both. Use `submit_with` to pass an argument named `session` or `options`.

        Raises NotFound if the tool doesn't exist, and Invalid for unknown or missing arguments. Both checks
        are skipped if you specify `pool`.

        As with `call`, you can pass the function instead of its name, and set options with `JobOptions.bind`.
        """
    @overload
    async def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> AsyncJob: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Generator[R, Never]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Generator[R, Never]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Generator[R, Never]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Generator[object, Never, R]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Generator[object, Never, R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Generator[object, Never, R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Awaitable[R]],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Awaitable[R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Awaitable[R]],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, R],
        session: AsyncSession | str | None = None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithCtx[P, R], session: AsyncSession | str | None, /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, R],
        session: AsyncSession | str | None,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...

class AsyncSessionSubmit(Method):
    @overload
    async def __call__(self, tool: str, /, *, options: JobOptions = ..., **arguments: Any) -> AsyncJob:
        """Run a tool as a background job in this session. See `Client.submit`."""
    @overload
    async def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> AsyncJob: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    async def __call__(
        self, tool: Callable[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithCtx[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithSession[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: Callable[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithCtx[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithSession[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithCtx[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithSession[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    async def __call__(self, tool: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncJob[R]: ...
    @overload
    async def __call__(self, tool: WithCtx[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncJob[R]: ...
    @overload
    async def __call__(
        self, tool: WithSession[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...

class AsyncTransactionSubmit(Method):
    @overload
    def __call__(self, tool: str, /, *, options: JobOptions = ..., **arguments: Any) -> AsyncJob:
        """Submit a job as part of the transaction. Nothing is sent, and no job exists, until the commit.

        If the job is rejected, so is the whole transaction. See `Client.submit`.
        """
    @overload
    def __call__(
        self, tool: ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any
    ) -> AsyncJob: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[StreamChunk] | AsyncIterator[StreamChunk]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[Any]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Generator[R, Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Generator[object, Never, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self,
        tool: Callable[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self,
        tool: WithCtx[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self,
        tool: WithSession[P, Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: WithCtx[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(
        self, tool: WithSession[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncJob[R]: ...
    @overload
    def __call__(self, tool: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncJob[R]: ...
    @overload
    def __call__(self, tool: WithCtx[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncJob[R]: ...
    @overload
    def __call__(self, tool: WithSession[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncJob[R]: ...
