"""Export and import of sessions as documents."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

from snakepit._client._ops import sessions
from snakepit._client._scope import Call, Scope, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit._transport import _methods, _status
from snakepit._transport._channels import MESSAGE_BYTES_MAX
from snakepit._values import _document, _export_parts
from snakepit._values._document import Document
from snakepit.errors import AlreadyExists, Conflict, Exhausted, Invalid, Refused, SnakepitError

# What a request needs besides its export.
_REQUEST_BYTES: Final = 4 << 10
_PART_BYTES_MAX: Final = 4 << 20


def export(scope: Scope) -> Call[Document]:
    """Export a session, read at one moment. Raises Exhausted if it needs `export_parts`."""
    request = pb.ExportSessionRequest(session_id=scope.id)
    return scope.call(_methods.EXPORT_SESSION, request, lambda whole: join([whole]))


def export_parts(scope: Scope) -> Call[pb.SessionExport]:
    """The request for a stream with the parts of a session that is too large for one message."""
    return scope.call(_methods.EXPORT_PARTS, pb.ExportSessionRequest(session_id=scope.id), lambda part: part)


def join(parts: Sequence[pb.SessionExport]) -> Document:
    """The document of all parts of an export."""
    return _document.render(_export_parts.join(parts))


def import_session(document: Document, session_id: str) -> Steps[str]:
    """Create a session from a document, and return its id. The default id is that of the document."""
    export = _document.parse(document)
    bytes_max = MESSAGE_BYTES_MAX
    if export.ByteSize() < bytes_max - _REQUEST_BYTES:
        try:
            return str((yield _import(export, session_id)).session_id)
        except (Invalid, Exhausted) as error:
            bytes_max = _status.message_bytes_max(error)
            if not bytes_max or error.maybe_done:
                raise
    part, *others = _export_parts.split(export, min(bytes_max // 2, _PART_BYTES_MAX))
    # This id says that the other parts will have the real one.
    first: pb.ImportSessionResponse = yield _import(part, session_id, 1)
    try:
        for part in others:
            yield _import(part, session_id, first.import_id)
    except SnakepitError as error:
        # After these errors, the session may be complete, or that of another import. If it is incomplete, it
        # ends by itself.
        if not (error.maybe_done or isinstance(error, (AlreadyExists, Refused, Conflict))):
            with contextlib.suppress(SnakepitError):
                # Chats with this id are older than the import.
                yield sessions.close(Scope(first.session_id), force=True, keep_chats=True)
        raise
    return first.session_id


def _import(export: pb.SessionExport, session_id: str, import_id: int = 0) -> Call[pb.ImportSessionResponse]:
    request = pb.ImportSessionRequest(session_id=session_id, export=export, import_id=import_id)
    return Scope().call(_methods.IMPORT_SESSION, request, lambda response: response)
