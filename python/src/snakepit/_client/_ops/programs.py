"""Programs: named documents of a session, or of the whole cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from snakepit._client._scope import Call, Page, Scope, Steps, or_empty
from snakepit._proto import session_v1_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _methods
from snakepit._values._codec import Codec
from snakepit._values._variable import to_datetime
from snakepit.errors import ProgramNotFoundError

PAGE: Final = 1000


@dataclass(frozen=True, slots=True)
class Program:
    """A snapshot of a program (a named JSON document).

    `expires_at` is None for a session's programs, which are deleted with the session.
    """

    id: str
    value: Any
    version: int
    metadata: Mapping[str, str]
    created_at: datetime
    updated_at: datetime
    expires_at: datetime | None


def put(
    scope: Scope,
    program_id: str,
    value: Any,
    *,
    metadata: Mapping[str, str] | None,
    expected_version: int,
    ttl_s: int,
) -> Call[int]:
    """Create or replace a program. Returns its version."""
    encoded, payload = scope.codec.encode(value, name=f"program {program_id}")
    request = pb.PutProgramRequest(
        session_id=scope.session_id,
        program_id=program_id,
        value=encoded,
        binary_value=payload or b"",
        metadata=or_empty(metadata),
        expected_version=expected_version,
        ttl_seconds=ttl_s,
    )
    return scope.call(_methods.PUT_PROGRAM, request, lambda response: response.version)


def program(scope: Scope, program_id: str) -> Call[Program]:
    """Read a program."""
    request = pb.GetProgramRequest(session_id=scope.session_id, program_id=program_id)
    return scope.call(
        _methods.GET_PROGRAM, request, lambda response: _decode_program(response.program, scope.codec)
    )


def get(scope: Scope, program_id: str, default: Any) -> Steps[Any]:
    """The value of a program, or the default if it does not exist."""
    try:
        result: Program = yield program(scope, program_id)
    except ProgramNotFoundError:
        return default
    return result.value


def exists(scope: Scope, program_id: str) -> Steps[bool]:
    """Whether the program exists."""
    try:
        yield program(scope, program_id)
    except ProgramNotFoundError:
        return False
    return True


def list_programs(scope: Scope, pattern: str = "") -> Call[Page[Program]]:
    """The programs whose whole id matches the pattern."""
    request = pb.ListProgramsRequest(session_id=scope.session_id, pattern=pattern, page_size=PAGE)
    return scope.pages(
        _methods.LIST_PROGRAMS, request, lambda page: [_decode_program(p, scope.codec) for p in page.programs]
    )


def delete(scope: Scope, program_id: str) -> Call[bool]:
    """Delete a program. Returns False if it did not exist."""
    request = pb.DeleteProgramRequest(session_id=scope.session_id, program_id=program_id)
    return scope.call(_methods.DELETE_PROGRAM, request, lambda response: response.existed)


def _decode_program(program: pb.Program, codec: Codec) -> Program:
    return Program(
        id=program.program_id,
        value=codec.decode(program.value, program.binary_value or None),
        version=program.version,
        metadata=dict(program.metadata),
        created_at=to_datetime(program.created_at),
        updated_at=to_datetime(program.updated_at),
        expires_at=to_datetime(program.expires_at) if program.HasField("expires_at") else None,
    )


keep_stored_path(__name__)
