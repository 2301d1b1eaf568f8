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
        """Run a tool and wait for its result. Raises ToolError if the tool raises an exception.

        `options` has time limit, pool, idempotency and more. Without `options`, you can also give them by
        name: ``call("train", pool="gpu", x=1)``. A tool that has a parameter with the name of such an
        option gets the value too. To keep them apart, and for arguments named `session` or `options`, use
        `call_with`.

        `tool` can also be the function itself: ``call(step, session, rate=0.2)``. Type checkers then check
        the arguments, which can also be positional. The value has the tool's return type, or this raises
        WrongResult. Give options with `CallOptions.bind`. See "Typed calls" in docs/guides/tools.md.
        """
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
        """The values that a streaming tool yields, as they arrive. Closing the iterator cancels the call.

        `stream(...).chunks()` also gives their numbers. If a node dies and the pool's journal is `full`, the
        stream continues exactly, or fails and says why. Raises ToolError if the tool raises an exception,
        after the values that it has yielded. Options and arguments work as in `call`; see `stream_with`.
        If `tool` is the function itself, the values have the type that it yields.
        """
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
        """Submit a call of any tool as a job. Returns when a majority of the nodes has it on disk.

        The job stays until it has ended, whoever dies. The log keeps its arguments and its result for ever.
        Without `options`, you can also give them by name, except `principal`: ``submit("train", delay_s=60,
        x=1)``. A tool that has a parameter with the name of such an option gets the value too. To keep them
        apart, and for arguments named `session` or `options`, use `submit_with`. Raises NotFound if there
        is no such tool, and Invalid for unknown or missing arguments, unless `pool` is given.

        As in `call`, `tool` can be the function itself. Then give options with `JobOptions.bind`.
        """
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
        """Submit a call of a tool as a job of this session. See `Client.submit`."""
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
        """Submit a job together with the changes. Sends no request: the job exists after the commit.

        If the job is refused, the changes are refused too. See `Client.submit`.
        """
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
        """Run a tool and wait for its result. Raises ToolError if the tool raises an exception.

        `options` has time limit, pool, idempotency and more. Without `options`, you can also give them by
        name: ``call("train", pool="gpu", x=1)``. A tool that has a parameter with the name of such an
        option gets the value too. To keep them apart, and for arguments named `session` or `options`, use
        `call_with`.

        `tool` can also be the function itself: ``call(step, session, rate=0.2)``. Type checkers then check
        the arguments, which can also be positional. The value has the tool's return type, or this raises
        WrongResult. Give options with `CallOptions.bind`. See "Typed calls" in docs/guides/tools.md.
        """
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
        """The values that a streaming tool yields, as they arrive. Closing the iterator cancels the call.

        `stream(...).chunks()` also gives their numbers. If a node dies and the pool's journal is `full`, the
        stream continues exactly, or fails and says why. Raises ToolError if the tool raises an exception,
        after the values that it has yielded. Options and arguments work as in `call`; see `stream_with`.
        If `tool` is the function itself, the values have the type that it yields.
        """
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
        """Submit a call of any tool as a job. Returns when a majority of the nodes has it on disk.

        The job stays until it has ended, whoever dies. The log keeps its arguments and its result for ever.
        Without `options`, you can also give them by name, except `principal`: ``submit("train", delay_s=60,
        x=1)``. A tool that has a parameter with the name of such an option gets the value too. To keep them
        apart, and for arguments named `session` or `options`, use `submit_with`. Raises NotFound if there
        is no such tool, and Invalid for unknown or missing arguments, unless `pool` is given.

        As in `call`, `tool` can be the function itself. Then give options with `JobOptions.bind`.
        """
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
        """Submit a call of a tool as a job of this session. See `Client.submit`."""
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
        """Submit a job together with the changes. Sends no request: the job exists after the commit.

        If the job is refused, the changes are refused too. See `Client.submit`.
        """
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
