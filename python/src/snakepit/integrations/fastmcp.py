"""A key-value store for FastMCP, and for other users of py-key-value-aio."""

from __future__ import annotations

import math

from snakepit._ops import programs
from snakepit._scope import Scope, Steps
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._storage import TTL_MAX_S, Cluster, Connection, digest, name_for, within_ttl_limits

with needs_extra("fastmcp"):
    from key_value.aio.stores.base import BaseContextManagerStore, ManagedEntry

__all__ = ["SnakepitStore"]


class SnakepitStore(BaseContextManagerStore):
    """Stores each entry as a program of the cluster, because only these have their own time to live.

    `cluster` is an `AsyncClient`, or the endpoints for a new one. Its user must not be limited to some
    sessions. Stores with different `prefix` share no entries. An entry has at most 4 MiB by default.
    """

    def __init__(
        self, cluster: Cluster = "", *, prefix: str = "", default_collection: str | None = None
    ) -> None:
        super().__init__(default_collection=default_collection, stable_api=True)
        self._connection = Connection(cluster)
        self._prefix = prefix
        self._exit_stack.push_async_callback(self._connection.close)

    def _id(self, collection: str, key: str) -> str:
        # Keys can be secrets, and all users can list the ids of programs.
        return f"{self._prefix}key-value/{name_for(collection)}/{digest(key)}"

    async def _get_managed_entry(self, *, collection: str, key: str) -> ManagedEntry | None:
        data = await self._connection.run(programs.get(Scope(), self._id(collection, key), None))
        return None if data is None else self._serialization_adapter.load_json(data.decode())

    async def _put_managed_entry(self, *, collection: str, key: str, managed_entry: ManagedEntry) -> None:
        data = self._serialization_adapter.dump_json(managed_entry).encode()

        def put(ttl_s: int) -> Steps[None]:
            program_id = self._id(collection, key)
            yield programs.put(Scope(), program_id, data, metadata=None, expected_version=0, ttl_s=ttl_s)

        # The program may live longer than the entry, because the base class hides expired entries.
        ttl_s = managed_entry.ttl
        await self._connection.run(
            within_ttl_limits(TTL_MAX_S if ttl_s is None else max(1, math.ceil(ttl_s)), put)
        )

    async def _delete_managed_entry(self, *, key: str, collection: str) -> bool:
        return await self._connection.send(programs.delete(Scope(), self._id(collection, key)))
