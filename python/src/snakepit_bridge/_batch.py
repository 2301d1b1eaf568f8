"""Updates several variables in one request, with values converted to the types of their variables."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit_bridge import _reads, _wire
from snakepit_bridge._cache import Cache
from snakepit_bridge.types import TypeValidator

_Wire = tuple[WireAny, bytes | None]
_NOT_APPLIED: Final = "not applied: another update of the batch was refused"


class Batch:
    """Sends a batch, and a second one with converted values if the type of a value was refused."""

    def __init__(self, send_request: Callable[[str, Any], Any], cache: Cache, session_id: str) -> None:
        self._send_request = send_request
        self._cache = cache
        self._session_id = session_id

    def set(
        self, updates: Mapping[str, Any], atomic: bool, metadata: Mapping[str, str]
    ) -> dict[str, bool | str]:
        """Set the variables. Returns True or the error text for each identifier."""
        encoded: dict[str, _Wire] = {}
        errors: dict[str, str] = {}
        for name, value in updates.items():
            try:
                encoded[name] = _encode(value, self._cache.type_of(name))
            except ValueError as error:
                errors[name] = str(error)
        if errors and atomic:
            return {name: errors.get(name, _NOT_APPLIED) for name in updates}
        errors_by_name = self._send(encoded, atomic, metadata)
        converted = self._convert_refused(updates, encoded, errors_by_name)
        if converted:
            retried = {**encoded, **converted} if atomic else converted
            errors_by_name = {name: reason for name, reason in errors_by_name.items() if name not in retried}
            errors_by_name |= self._send(retried, atomic, metadata)
        errors |= errors_by_name
        if not errors:
            return dict.fromkeys(updates, True)
        return {name: errors.get(name, _NOT_APPLIED if atomic else True) for name in updates}

    def _send(
        self, encoded: Mapping[str, _Wire], atomic: bool, metadata: Mapping[str, str]
    ) -> dict[str, str]:
        """Send one batch. Returns the error texts of refused updates."""
        if not encoded:
            return {}
        request = pb.BatchSetVariablesRequest(session_id=self._session_id, atomic=atomic, metadata=metadata)
        for name, (value, payload) in encoded.items():
            request.updates[name].CopyFrom(value)
            if payload is not None:
                request.binary_updates[name] = payload
        response = self._send_request("SetVariables", request)
        if not response.success and not response.errors:
            return dict.fromkeys(encoded, "refused without a reason")
        return dict(response.errors)

    def _convert_refused(
        self, updates: Mapping[str, Any], encoded: Mapping[str, _Wire], refused: Mapping[str, str]
    ) -> dict[str, _Wire]:
        """Convert refused values to the types of their variables. Returns only values that change."""
        untyped = [name for name in refused if name in encoded and self._cache.type_of(name) is None]
        converted: dict[str, _Wire] = {}
        for name, variable in _reads.many(self._send_request, self._session_id, untyped).items():
            self._cache.set_type(name, variable.type)
            try:
                encoded_value = _encode(updates[name], variable.type)
            except ValueError:
                continue
            if encoded_value != encoded[name]:
                converted[name] = encoded_value
        return converted


def _encode(value: Any, kind: str | None) -> _Wire:
    return _wire.encode(value) if kind is None else _wire.encode(TypeValidator.validate(value, kind), kind)
