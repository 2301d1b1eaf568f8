# Generated from _aio_programs.py by scripts/lib/sync_client.py. Do not edit.
"""The programs of a session, or those of the whole cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from snakepit._client._bases import ProgramsBase
from snakepit._client._ops import programs
from snakepit._client._ops.programs import Program
from snakepit._client._scope import Scope
from snakepit._client._sender import Sender
from snakepit._client._traces import short_traces


@short_traces
class Programs(ProgramsBase):
    """The programs of a session or of the cluster. A program is a named JSON document, such as a prompt.

    A session's programs are deleted with the session. Cluster-wide programs expire `ttl_s` seconds after
    their last change.

    This is a mapping from ids to values. Use `put` and `program` for versions and metadata.
    """

    __slots__ = ("_scope", "_sender")

    def __init__(self, sender: Sender, scope: Scope) -> None:
        self._sender = sender
        self._scope = scope

    def get(self, program_id: str, default: Any = None) -> Any:
        """Return a program's value, or `default` if it doesn't exist."""
        return self._sender.run(programs.get(self._scope, program_id, default))

    def program(self, program_id: str) -> Program:
        """Return a program with its version, timestamps and metadata."""
        return self._sender.send(programs.program(self._scope, program_id))

    def put(
        self,
        program_id: str,
        value: Any,
        *,
        metadata: Mapping[str, str] | None = None,
        expected_version: int = 0,
        ttl_s: int = 0,
    ) -> int:
        """Create or replace a program. Returns its version.

        `ttl_s` applies only to cluster-wide programs, and 0 means no expiry. Pass `expected_version` for a
        compare-and-set, which raises Conflict if the current version differs.
        """
        return self._sender.send(
            programs.put(
                self._scope,
                program_id,
                value,
                metadata=metadata,
                expected_version=expected_version,
                ttl_s=ttl_s,
            )
        )

    def list(self, pattern: str = "") -> Iterator[Program]:
        """Iterate over the programs whose entire id matches the glob, in id order, fetching pages lazily."""
        return self._sender.pages(programs.list_programs(self._scope, pattern))

    def delete(self, program_id: str) -> bool:
        """Delete a program. Returns False if it did not exist."""
        return self._sender.send(programs.delete(self._scope, program_id))

    def exists(self, program_id: str) -> bool:
        """Return whether the program exists."""
        return self._sender.run(programs.exists(self._scope, program_id))

    def _pairs(self) -> Iterator[tuple[str, Any]]:
        for program in self.list():
            yield program.id, program.value
