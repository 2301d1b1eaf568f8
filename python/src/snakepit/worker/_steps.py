"""The `step` decorator. Its requests bypass the transaction of an atomic tool, so they cause no conflicts."""

from __future__ import annotations

import functools
import hashlib
import inspect
import json
import logging
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from snakepit._client._scope import CLUSTER_SCOPE, Call
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import current, runs_jobs
from snakepit._tools import _ambiguity, _results
from snakepit._tools._callables import BOUND
from snakepit._tools._conversion import Reader
from snakepit._tools._readers import strict_reader
from snakepit._tools._types import Signature
from snakepit._transport import _methods
from snakepit._values import _encoding, _tool_values
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid

if TYPE_CHECKING:
    from snakepit.worker._invocation import Invocation

F = TypeVar("F", bound=Callable[..., Any])

NAME_BYTES_MAX = 256
# Whoever acquires it logs the only warning about a thread without its job.
_warning = threading.Lock()


@overload
def step(function: F, /, *, name: str = "") -> F: ...
@overload
def step(*, name: str = "") -> Callable[[F], F]: ...
def step(function: Any = None, /, *, name: str = "") -> Any:
    """Store the results of a sync or async function in the current job, so that later attempts skip it.

    A result is keyed by the function's arguments and by `name`, which defaults to the function's module and
    qualified name. An object can't be part of the key, so a method must be bound and have a name, as in
    ``step(gpt.ask, name="gpt")``. Exceptions are not stored, and neither is a result if the tool has
    noticed a stop meanwhile. The function must not change its arguments. Outside a job, it always runs.

    The result is encoded like that of a tool and converted to the function's return type, also on the first
    run, so every attempt sees the same value. Without an annotation, you get plain lists and dicts.
    """
    if function is None:
        return functools.partial(step, name=name)
    stored = _Step(function, name)

    @functools.wraps(function)
    def run(*positional: Any, **named: Any) -> Any:
        call, digest = stored.job_call(), stored.digest(positional, named)
        if call is None:
            return stored.read(stored.encode(function(*positional, **named), digest, positional, named))
        send = call.callbacks.session(call)._sender.send
        if (result := send(_get(digest))) is None:
            cuts = _cuts(call)
            result = stored.encode(function(*positional, **named), digest, positional, named)
            try:
                if cuts == _cuts(call) and send(stored.put(digest, result)):
                    result = send(_get(digest)) or result
            except Invalid as error:
                raise _final(error) from None
        return stored.read(result)

    @functools.wraps(function)
    async def run_async(*positional: Any, **named: Any) -> Any:
        call, digest = stored.job_call(), stored.digest(positional, named)
        if call is None:
            value = await function(*positional, **named)
            return stored.read(stored.encode(value, digest, positional, named))
        send = call.callbacks.async_session(call)._sender.send
        if (result := await send(_get(digest))) is None:
            cuts = _cuts(call)
            result = stored.encode(await function(*positional, **named), digest, positional, named)
            try:
                if cuts == _cuts(call) and await send(stored.put(digest, result)):
                    result = await send(_get(digest)) or result
            except Invalid as error:
                raise _final(error) from None
        return stored.read(result)

    # SDKs often wrap their async methods in sync decorators.
    is_async = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inspect.unwrap(function))
    return run_async if is_async else run


class _Step:
    """Converts the arguments and results of one function. Its errors would recur, so they fail the job."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        if not callable(function):
            raise Invalid(f"step got {function!r}, not a function", hint='write @step or @step(name="…")')
        own_name = getattr(function, "__qualname__", "<lambda>")
        if not name and own_name.endswith("<lambda>"):
            raise Invalid(f"the step {function!r} has no name", hint='use step(function, name="…")')
        self._function = function
        self._name = name or f"{function.__module__}.{own_name}"
        if len(self._name.encode()) > NAME_BYTES_MAX:
            raise Invalid(
                f"the name of a step has at most {NAME_BYTES_MAX} bytes", hint="pass a shorter name"
            )
        plain = inspect.unwrap(function)
        if inspect.isgeneratorfunction(plain) or inspect.isasyncgenfunction(plain):
            raise Invalid(f"the step {self._name} is a generator", hint="return its items as a list")
        self._parameters = inspect.signature(function)
        if next(iter(self._parameters.parameters), "") in BOUND or (inspect.ismethod(function) and not name):
            raise Invalid(
                f"the step {self._name} is a method, so different objects would share its results",
                hint='use a function, or name the step of each object: step(gpt.ask, name="gpt")',
            )

    @functools.cached_property
    def _reader(self) -> Reader:
        """Created late, because annotations may name classes that are defined after the function."""
        parsed = _results.awaited(Signature(self._function).result)
        _ambiguity.refuse(parsed)
        return strict_reader(parsed)

    def job_call(self) -> Invocation | None:
        """The running call, if it is a job."""
        call = current.get()
        in_thread = call is None and threading.current_thread() is not threading.main_thread()
        if in_thread and runs_jobs.is_set() and _warning.acquire(blocking=False):
            logging.getLogger("snakepit.worker").warning(
                "the step %s stores no result, because its thread has no job; hint: in a job, run it with "
                "asyncio.to_thread, or with executor.submit(contextvars.copy_context().run, function, ...)",
                self._name,
            )
        return None if call is None or call.job is None else cast("Invocation", call)

    def digest(self, positional: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """The key of a call. Arguments may come by position, name or default, and maps in any order."""
        parts = {}
        try:
            # A return type that cannot be read must fail before the function has cost anything.
            _ = self._reader
            bound = self._parameters.bind(*positional, **named)
            bound.apply_defaults()
            for name, value in bound.arguments.items():
                try:
                    text = _encoding.encode_json(value, name=f"argument {name} of the step {self._name}")
                    parts[name] = json.loads(text)
                except Invalid:
                    # A default such as a client or a sentinel is left out, like a global.
                    if value is not self._parameters.parameters[name].default:
                        raise
        except MisfitError as error:
            raise self._misfit(error) from None
        except Invalid as error:
            raise _final(error) from None
        return hashlib.sha256(json.dumps([self._name, parts], sort_keys=True).encode()).digest()

    def encode(
        self, value: Any, digest: bytes, positional: tuple[Any, ...], named: dict[str, Any]
    ) -> pb.StepResult:
        """A result that can be stored, and read again. `digest` is the key from before the function ran."""
        if self.digest(positional, named) != digest:
            message = f"an argument of the step {self._name} changed while it ran, which a replay would skip"
            raise _final(Invalid(message, hint="return the new value instead, or pass the step a copy"))
        try:
            name = f"the result of the step {self._name}"
            encoded, payload = _tool_values.encode(value, name=name, hook=_encoding.mark_array)
        except Invalid as error:
            raise _final(error) from None
        result = pb.StepResult(value=encoded, binary_value=payload or b"")
        self.read(result)
        return result

    def read(self, result: pb.StepResult) -> Any:
        """The value that the caller gets."""
        try:
            return self._reader(_tool_values.decode(result.value, result.binary_value or None))
        except MisfitError as error:
            raise self._misfit(error) from None

    def put(self, digest: bytes, result: pb.StepResult) -> Call[bool]:
        """Store a result. Returns whether a concurrent call has stored its own first."""
        request = pb.PutStepRequest(digest=digest, step=self._name, result=result)
        return CLUSTER_SCOPE.call(_methods.PUT_STEP, request, lambda response: response.existed)

    def _misfit(self, error: MisfitError) -> Invalid:
        message = error.as_invalid(f"the result of the step {self._name}").message
        return _final(Invalid(message, hint="correct its return type; if that has changed, rename the step"))


def _get(digest: bytes) -> Call[pb.StepResult | None]:
    request = pb.GetStepRequest(digest=digest)
    return CLUSTER_SCOPE.call(
        _methods.GET_STEP, request, lambda it: it.result if it.HasField("result") else None
    )


def _cuts(call: Invocation) -> int:
    """If this grows during a step, a stop may have cut its result short."""
    return 0 if call.stop_request is None else call.stop_request.cuts


def _final(error: Invalid) -> Invalid:
    vars(error)["retry"] = False
    return error
