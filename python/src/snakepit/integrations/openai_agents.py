"""A session for the OpenAI Agents SDK."""

from __future__ import annotations

import contextlib
import sys
from typing import Any, Final

from snakepit._ops import commits, sessions
from snakepit._scope import Scope
from snakepit.errors import SessionNotFoundError
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._storage import (
    Cluster,
    Commit,
    Connection,
    create_session,
    name_for,
    write_or_create,
)

with needs_extra("openai-agents"):
    from agents import TResponseInputItem
    from agents.memory import (
        SessionSettings,
        await_session_mutation,
        coerce_session_settings,
        resolve_session_limit,
    )

__all__ = ["SnakepitSession"]

_ITEMS: Final = "items"


class SnakepitSession:
    """The history of one conversation, as the list `items` of the session `<prefix>openai-agents/<id>`.

    `cluster` is an `AsyncClient`, or the endpoints for a new one. A service should give the same client to
    all its sessions. The conversation ends `ttl_s` seconds after its last use; the default is the longest
    time that the cluster allows. If the caller is cancelled during a write, the write is finished first.
    """

    def __init__(
        self,
        session_id: str,
        cluster: Cluster = "",
        *,
        prefix: str = "",
        ttl_s: int | None = None,
        session_settings: SessionSettings | dict[str, Any] | None = None,
    ) -> None:
        self.session_id = session_id
        self.session_settings = (
            None if session_settings is None else coerce_session_settings(session_settings)
        )
        self._connection = Connection(cluster)
        self._scope = Scope(f"{prefix}openai-agents/{name_for(session_id)}")
        self._ttl_s = ttl_s

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """The last `limit` items, the oldest first. The default is the limit of the settings, or all."""
        limit = resolve_session_limit(limit, self.session_settings)
        count = sys.maxsize if limit is None else limit
        try:
            return await self._connection.run(commits.last(self._scope, _ITEMS, count))
        except SessionNotFoundError:
            return []

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        """Add all items to the end, or none."""
        if items:
            write = Commit(self._scope).extend(_ITEMS, items).call()
            create = create_session(self._scope, self._ttl_s, {"session_id": self.session_id})
            await await_session_mutation(self._connection.run(write_or_create(write, create)))

    async def pop_item(self) -> TResponseInputItem | None:
        """Remove the last item and return it. Returns None if there is none."""
        removed: list[TResponseInputItem] = []
        with contextlib.suppress(SessionNotFoundError):
            removed = await await_session_mutation(
                self._connection.send(commits.pop_last(self._scope, _ITEMS))
            )
        return removed[0] if removed else None

    async def clear_session(self) -> None:
        """Remove all items. This deletes the session, so that it no longer counts for the limit."""
        await await_session_mutation(self._connection.send(sessions.close(self._scope, force=False)))

    async def close(self) -> None:
        """Close the client, if this object has created it. The items stay in the cluster."""
        await self._connection.close()
