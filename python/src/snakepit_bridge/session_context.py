"""The variables of a session, and the tools that its tools can call, with Snakepit's interface."""

from __future__ import annotations

import contextlib
import json
import logging
import time
from collections.abc import Mapping, Sequence
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

from snakepit._client._ops.lists import is_unsent
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit.errors import Invalid, NotFound, SessionNotFoundError, VariableNotFoundError
from snakepit_bridge import _calls, _errors, _reads, _wire
from snakepit_bridge._batch import Batch
from snakepit_bridge._cache import Cache, CachedVariable
from snakepit_bridge._proxies import BatchUpdater, VariableNamespace, VariableProxy
from snakepit_bridge._remote_tools import CORRELATION_ID, RemoteTools
from snakepit_bridge.types import TypeValidator, VariableType, type_name

if TYPE_CHECKING:
    from snakepit._client._session import Session

__all__ = [
    "BatchUpdater",
    "CachedVariable",
    "SessionContext",
    "VariableNamespace",
    "VariableNotFoundError",
    "VariableProxy",
]

logger: Final = logging.getLogger("snakepit_bridge.session_context")
_PAGE: Final = 1000


class SessionContext:
    """A session, as a tool or a script uses it. Its data is stored on the nodes.

    `stub` is a `BridgeServiceStub` with a channel to any node; workers provide their own. The third argument
    is either `strict_mode` (0.4), a boolean that disables registration by `ctx["x"] = ...`, or the request's
    metadata (0.13), a mapping. Safe to share between threads.

    Values are cached for at most five seconds (`set_cache_ttl`), and never longer than this object exists. As
    a context manager it deletes the session at the end, as in Snakepit; `close` does not.

    Raises VariableNotFoundError (a KeyError) for missing variables, and ValueError if a value violates a type
    or a constraint. All errors belong to `snakepit.errors`, and those that a node sent are also
    `grpc.RpcError`.
    """

    def __init__(
        self,
        stub: Any,
        session_id: str,
        strict_mode: bool | Mapping[str, str] | None = False,
        request_metadata: Mapping[str, str] | None = None,
    ) -> None:
        if isinstance(strict_mode, Mapping):
            request_metadata, strict_mode = strict_mode, None
        self.stub = stub
        self.session_id = session_id
        self.strict_mode = bool(strict_mode)
        self.request_metadata: dict[str, str] = dict(request_metadata or {})
        self._cache = Cache()
        self._tools = RemoteTools(stub, session_id, self.request_metadata)
        self._native: Session | None = None

    # --- session and request ---

    @property
    def id(self) -> str:
        """The session's id."""
        return self.session_id

    @property
    def correlation_id(self) -> str:
        """The correlation id of the request; empty outside of a request."""
        return self.request_metadata.get(CORRELATION_ID, "")

    @property
    def session(self) -> Session:
        """The same session with the interface of the package `snakepit`. Only available in our workers."""
        if self._native is None:
            raise Invalid(
                "this context was not created by a worker", hint="use snakepit.connect for a Session"
            )
        return self._native

    def bind(self, session: Session) -> None:
        """Set the session with the interface of `snakepit`. Called by the worker."""
        self._native = session

    # --- one variable ---

    def register_variable(
        self,
        name: str,
        var_type: VariableType | str,
        initial_value: Any,
        constraints: Mapping[str, Any] | None = None,
        metadata: Mapping[str, Any] | None = None,
        ttl: Any = None,
    ) -> str:
        """Create a variable, or replace one of the same name and type. Returns its id.

        `ttl` has no effect, as in Snakepit. Raises ValueError.
        """
        del ttl
        kind = type_name(var_type)
        value, payload = _wire.encode(TypeValidator.validate(initial_value, kind), kind)
        request = pb.RegisterVariableRequest(
            session_id=self.session_id,
            name=name,
            type=kind,
            initial_value=value,
            constraints_json=json.dumps(dict(constraints)) if constraints else "",
            metadata=_to_strings(metadata),
            initial_binary_value=payload or b"",
        )
        response = self._send_request("RegisterVariable", request)
        self._check(response)
        self._cache.forget(name, type_too=True)
        self._cache.set_type(name, kind)
        self._cache.set_type(response.variable_id, kind)
        return str(response.variable_id)

    def get_variable(self, identifier: str) -> Any:
        """The value of a variable, identified by name or id. Raises VariableNotFoundError."""
        return _value(self._variable(identifier, with_items=True))

    def update_variable(
        self, identifier: str, new_value: Any, metadata: Mapping[str, Any] | None = None
    ) -> None:
        """Set the value of a variable. Raises ValueError and VariableNotFoundError."""
        kind = self._cache.type_of(identifier)
        if kind is not None:
            self._set(identifier, TypeValidator.validate(new_value, kind), kind, metadata)
            return
        try:
            # In most cases the value already has the type of its variable, and one request is enough.
            self._set(identifier, new_value, "", metadata)
        except Invalid as error:
            kind = self._variable(identifier).type
            converted = TypeValidator.validate(new_value, kind)
            if _is_unchanged(converted, kind, new_value):
                raise error from None
            self._set(identifier, converted, kind, metadata)

    def delete_variable(self, identifier: str) -> None:
        """Delete a variable. Raises VariableNotFoundError."""
        request = pb.DeleteVariableRequest(session_id=self.session_id, variable_identifier=identifier)
        try:
            self._check(self._send_request("DeleteVariable", request))
        finally:
            self._cache.forget(identifier, type_too=True)

    def list_variables(self, pattern: str | None = None) -> list[dict[str, Any]]:
        """All variables whose whole name matches the glob (`*` and `?`), as dicts."""
        result: list[dict[str, Any]] = []
        token = ""
        while True:
            requested_at = time.monotonic()
            request = pb.ListVariablesRequest(
                session_id=self.session_id, pattern=pattern or "", page_size=_PAGE, page_token=token
            )
            response = self._send_request("ListVariables", request)
            for variable in response.variables:
                _reads.complete(self._send_request, self.session_id, variable)
                self._cache.put(variable, requested_at=requested_at)
                result.append(_describe(variable))
            token = response.next_page_token
            if not token:
                return result

    # --- several variables ---

    def get_variables(self, identifiers: Sequence[str]) -> dict[str, Any]:
        """Values by requested identifier and by name. Raises VariableNotFoundError with the missing names."""
        variables = {identifier: self._cache.get(identifier) for identifier in identifiers}
        missing = [identifier for identifier, variable in variables.items() if variable is None]
        if missing:
            requested_at = time.monotonic()
            found = _reads.many(self._send_request, self.session_id, missing, include_metadata=True)
            if missing := [identifier for identifier in missing if identifier not in found]:
                raise VariableNotFoundError(f"Variable not found: {', '.join(missing)}")
            for identifier, variable in found.items():
                _reads.complete(self._send_request, self.session_id, variable)
                self._cache.put(variable, identifier, requested_at=requested_at)
                variables[identifier] = variable
        values: dict[str, Any] = {}
        for identifier, known in variables.items():
            if known is not None:
                values[identifier] = values[known.name] = _value(known)
        return values

    def update_variables(
        self, updates: Mapping[str, Any], atomic: bool = False, metadata: Mapping[str, Any] | None = None
    ) -> dict[str, bool | str]:
        """Set several variables. Returns True or the error text for each.

        With `atomic`, sets all variables or none; otherwise all that can be set.
        """
        try:
            return Batch(self._send_request, self._cache, self.session_id).set(
                updates, atomic, _to_strings(metadata)
            )
        finally:
            for identifier in updates:
                self._cache.forget(identifier)

    def batch_updates(self) -> BatchUpdater:
        """Collect updates in a `with` block and send them at its end, which can raise ValueError."""
        return BatchUpdater(self)

    # --- mapping and attribute access ---

    def __getitem__(self, name: str) -> Any:
        return self.get_variable(name)

    def __setitem__(self, name: str, value: Any) -> None:
        try:
            self.update_variable(name, value)
        except SessionNotFoundError:
            raise
        except VariableNotFoundError:
            if self.strict_mode:
                raise
            self.register_variable(name, TypeValidator.infer_type(value), value)

    def __contains__(self, name: object) -> bool:
        if not isinstance(name, str):
            return False
        try:
            self._variable(name)
        except VariableNotFoundError:
            return False
        return True

    @property
    def v(self) -> VariableNamespace:
        """Variables as attributes."""
        return VariableNamespace(self)

    def variable(self, name: str) -> VariableProxy:
        """A variable as an object with the property `value`."""
        return VariableProxy(self, name)

    # --- cache ---

    def set_cache_ttl(self, ttl: timedelta) -> None:
        """Set how long a value may be used after it was read. Zero disables the cache."""
        self._cache.set_ttl(ttl)

    def clear_cache(self) -> None:
        """Remove all cached values."""
        self._cache.clear()

    # --- tools ---

    @property
    def elixir_tools(self) -> RemoteTools:
        """Tools outside of this worker, by name. Each is a dict with its description, and can be called."""
        return self._tools

    @property
    def remote_tools(self) -> RemoteTools:
        """The same as `elixir_tools`."""
        return self._tools

    def call_elixir_tool(self, tool_name: str, /, **arguments: Any) -> Any:
        """Call a tool outside of this worker and wait. Raises RuntimeError if it fails."""
        return self._tools.call_elixir(tool_name, arguments)

    def call_remote_tool(self, tool_name: str, /, **arguments: Any) -> Any:
        """The same as `call_elixir_tool`."""
        return self._tools.call_elixir(tool_name, arguments)

    def call_tool(self, tool_name: str, /, **arguments: Any) -> Any:
        """Call any tool of the cluster and wait. Raises RuntimeError if it fails."""
        return self._tools.call(tool_name, arguments)

    def register_tool(self, tool_class: Any) -> None:
        """Does nothing, as in Snakepit. Workers register their tools."""

    # --- end of the session ---

    def cleanup(self, force: bool = False) -> None:
        """Delete the session. A session that no longer exists is not an error.

        Without `force`, it is refused while another owner's optimization is running.
        """
        self._cache.clear()
        with contextlib.suppress(NotFound):
            self._send_request(
                "CleanupSession", pb.CleanupSessionRequest(session_id=self.session_id, force=force)
            )

    def close(self) -> None:
        """Remove all cached values. The session continues to exist."""
        self._cache.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.cleanup(force=True)
        except Exception as cleanup_error:
            if kind is None:
                raise
            # The block's own error is more useful.
            logger.warning("session %s was not deleted: %s", self.session_id, cleanup_error)

    def __repr__(self) -> str:
        return f"SessionContext({self.session_id!r})"

    # --- requests ---

    def _send_request(self, name: str, request: Any) -> Any:
        if not self.session_id:
            raise Invalid("this call has no session, so it has no variables", hint="call with a session")
        return _calls.send(self.stub, name, request, correlation=self.correlation_id)

    def _variable(self, identifier: str, *, with_items: bool = False) -> pb.Variable:
        """Without `with_items`, a long list can lack its value."""
        cached = self._cache.get(identifier)
        if cached is not None:
            return cached
        requested_at = time.monotonic()
        request = pb.GetVariableRequest(
            session_id=self.session_id, variable_identifier=identifier, allow_unsent=True
        )
        variable: pb.Variable = self._send_request("GetVariable", request).variable
        if with_items:
            _reads.complete(self._send_request, self.session_id, variable)
        if not is_unsent(variable):
            self._cache.put(variable, identifier, requested_at=requested_at)
        return variable

    def _set(self, identifier: str, value: Any, kind: str, metadata: Mapping[str, Any] | None) -> None:
        encoded, payload = _wire.encode(value, kind)
        request = pb.SetVariableRequest(
            session_id=self.session_id,
            variable_identifier=identifier,
            value=encoded,
            metadata=_to_strings(metadata),
            binary_value=payload or b"",
        )
        try:
            self._check(self._send_request("SetVariable", request))
        except VariableNotFoundError:
            self._cache.forget(identifier, type_too=True)
            raise
        finally:
            self._cache.forget(identifier)

    @staticmethod
    def _check(response: Any) -> None:
        if not response.success:
            raise _errors.from_refusal(response.error_message)


def _value(variable: pb.Variable) -> Any:
    """Decode a new object each time, so that callers can change it safely."""
    return _wire.decode(variable.value, variable.binary_value)


def _describe(variable: pb.Variable) -> dict[str, Any]:
    return {
        "id": variable.id,
        "name": variable.name,
        "type": variable.type,
        "value": _value(variable),
        "version": variable.version,
        "constraints": json.loads(variable.constraints_json or "{}"),
        "metadata": dict(variable.metadata),
        "optimizing": variable.optimization_status.optimizing,
    }


def _is_unchanged(converted: Any, kind: str, value: Any) -> bool:
    """Whether a conversion did not change the value."""
    try:
        return _wire.encode(converted, kind) == _wire.encode(value)
    except Invalid:
        return False


def _to_strings(metadata: Mapping[str, Any] | None) -> dict[str, str]:
    return {str(key): str(value) for key, value in (metadata or {}).items()}
