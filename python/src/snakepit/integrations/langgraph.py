"""A checkpointer for LangGraph. `_checkpoints` describes how it stores a thread."""

from __future__ import annotations

import builtins
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from snakepit._aio_client import AsyncClient
from snakepit._client import Client
from snakepit._scope import Steps
from snakepit.errors import Invalid
from snakepit.integrations._extras import needs_extra

with needs_extra("langgraph"):
    from langchain_core.runnables import RunnableConfig
    from langgraph.checkpoint.base import (
        BaseCheckpointSaver,
        ChannelVersions,
        Checkpoint,
        CheckpointMetadata,
        CheckpointTuple,
        get_checkpoint_id,
        get_checkpoint_metadata,
    )
    from langgraph.checkpoint.serde.base import SerializerProtocol

from snakepit.integrations._checkpoints import records, rewrite
from snakepit.integrations._checkpoints.lists import Entry, Lists
from snakepit.integrations._checkpoints.records import Query
from snakepit.integrations._checkpoints.threads import Threads, while_in_use

__all__ = ["SnakepitSaver"]

# The number of checkpoints that `list` reads at once.
_PAGE: Final = 64


@dataclass(slots=True)
class _Listing:
    """What remains of one call of `list`. `thread_ids` is None until all threads are listed."""

    query: Query
    thread_ids: list[str] | None
    remaining: int
    # The query for the rest of the last thread, if a part of it was read.
    rest: Query | None = None

    @property
    def has_more(self) -> bool:
        return self.remaining > 0 and self.thread_ids != []


class SnakepitSaver(BaseCheckpointSaver[int]):
    """Stores each thread as the session `<prefix>langgraph/<thread_id>`, for sync and async graphs.

    `endpoints`, `principal` and `timeout_s` are those of `snakepit.connect`. A thread ends `ttl_s` seconds
    after its last use; the default is the longest time that the cluster allows. Checkpoints share the
    values and the items of lists that have not changed, so a chat grows only by its new messages.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = "",
        *,
        prefix: str = "",
        ttl_s: int | None = None,
        serde: SerializerProtocol | None = None,
        principal: str = "",
        timeout_s: float | None = None,
    ) -> None:
        super().__init__(serde=serde)
        self._client = Client(endpoints, principal=principal, timeout_s=timeout_s)
        self._async_client = AsyncClient(endpoints, principal=principal, timeout_s=timeout_s)
        self._run = self._client._sender.run
        self._run_async = self._async_client._sender.run
        self._threads = Threads(prefix, ttl_s)

    # --- sync ---

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """The checkpoint that `config` names, or the newest one of its namespace, or None."""
        return self._run(self._get(config))

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,  # noqa: A002
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """The checkpoints of a thread, the newest first. Without a thread: those of one after the other."""
        listing = _listing(config, filter, before, limit)
        while listing.has_more:
            yield from self._run(self._next_page(listing))

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,  # noqa: ARG002
    ) -> RunnableConfig:
        """Store a checkpoint, and return the config that names it."""
        return self._run(self._put(config, checkpoint, metadata))

    def put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        """Store the writes of a task that has started from the checkpoint in `config`."""
        self._run(self._put_writes(config, writes, task_id, task_path))

    def delete_thread(self, thread_id: str) -> None:
        """Delete a thread with all its namespaces, if it exists."""
        self._run(self._threads.delete(str(thread_id)))

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Delete the checkpoints whose metadata has one of these `run_id`. Reads the index of each thread."""
        self._run(self._delete_for_runs(run_ids))

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Add all checkpoints of a thread to another one, or none. An unknown source has no checkpoints."""
        self._run(self._copy(str(source_thread_id), str(target_thread_id)))

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Keep only the newest checkpoint of each namespace (`keep_latest`), or delete all (`delete`).

        Ancestors that a `DeltaChannel` needs are kept too. Raises Conflict if a thread is written so often
        that no attempt succeeds within 5 s.
        """
        self._run(self._prune(thread_ids, strategy))

    def close(self) -> None:
        """Close the connections of the sync methods. `aclose` closes all."""
        self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # --- asyncio ---

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """See `get_tuple`."""
        return await self._run_async(self._get(config))

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,  # noqa: A002
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        """See `list`."""
        listing = _listing(config, filter, before, limit)
        while listing.has_more:
            for found in await self._run_async(self._next_page(listing)):
                yield found

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,  # noqa: ARG002
    ) -> RunnableConfig:
        """See `put`."""
        return await self._run_async(self._put(config, checkpoint, metadata))

    async def aput_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        """See `put_writes`."""
        await self._run_async(self._put_writes(config, writes, task_id, task_path))

    async def adelete_thread(self, thread_id: str) -> None:
        """See `delete_thread`."""
        await self._run_async(self._threads.delete(str(thread_id)))

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        """See `delete_for_runs`."""
        await self._run_async(self._delete_for_runs(run_ids))

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """See `copy_thread`."""
        await self._run_async(self._copy(str(source_thread_id), str(target_thread_id)))

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """See `prune`."""
        await self._run_async(self._prune(thread_ids, strategy))

    async def aclose(self) -> None:
        """Close all connections. The threads stay in the cluster."""
        self.close()
        await self._async_client.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    # --- steps for both ---

    def _get(self, config: RunnableConfig) -> Steps[CheckpointTuple | None]:
        thread_id, namespace = _thread_and_namespace(config)
        query = Query(namespace, get_checkpoint_id(config) or None)
        return self._threads.read(thread_id, lambda lists: self._newest(lists, thread_id, query))

    def _newest(self, lists: Lists, thread_id: str, query: Query) -> Steps[CheckpointTuple | None]:
        """Read a checkpoint, and remember where its values are."""
        found = yield from records.find(lists, self.serde, query, 1)
        lists.was_read = True
        key = next(iter(found.checkpoints), None)
        return None if key is None else found.load(key, thread_id, self.serde, lists.places)

    def _next_page(self, listing: _Listing) -> Steps[Iterator[CheckpointTuple]]:
        if listing.thread_ids is None:
            listing.thread_ids = yield from self._threads.ids()
            return iter(())
        thread_id, query = listing.thread_ids[-1], listing.rest or listing.query
        count = _PAGE if query.metadata else min(_PAGE, listing.remaining)
        found = yield from self._threads.read(
            thread_id, lambda lists: records.find(lists, self.serde, query, count)
        )
        listing.rest = replace(query, before=found.next_before) if found and found.next_before else None
        if listing.rest is None:
            listing.thread_ids.pop()
        if found is None:
            return iter(())
        keys = builtins.list(found.checkpoints)[: listing.remaining]
        listing.remaining -= len(keys)
        # Each checkpoint has its own copy of the whole state, so only one is created at a time.
        return (found.load(key, thread_id, self.serde, None) for key in keys)

    def _put(
        self, config: RunnableConfig, checkpoint: Checkpoint, metadata: CheckpointMetadata
    ) -> Steps[RunnableConfig]:
        thread_id, namespace = _thread_and_namespace(config)
        metadata = get_checkpoint_metadata(config, metadata)

        def put(lists: Lists) -> Steps[None]:
            if not lists.was_read:
                # Without the places of the stored messages, all of them would be stored again.
                yield from while_in_use(lists, self._newest(lists, thread_id, Query(namespace)))
            yield from records.put_checkpoint(
                lists,
                self.serde,
                checkpoint,
                metadata,
                namespace=namespace,
                parent_id=get_checkpoint_id(config),
            )

        yield from self._threads.write(thread_id, put)
        return records.to_config(thread_id, namespace, checkpoint["id"])

    def _put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str
    ) -> Steps[None]:
        thread_id, namespace = _thread_and_namespace(config)
        entry = Entry(namespace, config["configurable"]["checkpoint_id"])
        return self._threads.write(
            thread_id,
            lambda lists: records.put_writes(
                lists, self.serde, writes, entry=entry, task_id=task_id, task_path=task_path
            ),
        )

    def _delete_for_runs(self, run_ids: Sequence[str]) -> Steps[None]:
        # Checkpoints without a run have an empty id.
        wanted = set(map(str, run_ids)) - {""}
        if wanted:
            for thread_id in (yield from self._threads.ids()):
                yield from self._threads.change(thread_id, lambda lists: rewrite.remove_runs(lists, wanted))

    def _copy(self, source_id: str, target_id: str) -> Steps[None]:
        if source_id == target_id:
            return
        copy = yield from self._threads.read(source_id, rewrite.read_all)
        if copy is not None:
            yield from self._threads.write(target_id, lambda lists: rewrite.add(lists, copy))

    def _prune(self, thread_ids: Sequence[str], strategy: str) -> Steps[None]:
        if strategy not in ("keep_latest", "delete"):
            raise Invalid(
                f"strategy {strategy!r} is not known, so nothing was pruned; use keep_latest or delete"
            )
        for thread_id in map(str, thread_ids):
            if strategy == "delete":
                yield from self._threads.delete(thread_id)
            else:
                yield from self._threads.change(
                    thread_id, lambda lists: rewrite.keep_latest(lists, self.serde)
                )


def _thread_and_namespace(config: RunnableConfig) -> tuple[str, str]:
    configurable = config.get("configurable", {})
    if configurable.get("thread_id") is None:
        raise Invalid('the config names no thread; give {"configurable": {"thread_id": …}}')
    return str(configurable["thread_id"]), configurable.get("checkpoint_ns") or ""


def _listing(
    config: RunnableConfig | None,
    metadata: dict[str, Any] | None,
    before: RunnableConfig | None,
    limit: int | None,
) -> _Listing:
    configurable = (config or {}).get("configurable", {})
    before_id = get_checkpoint_id(before) if before else None
    query = Query(
        namespace=configurable.get("checkpoint_ns"),
        checkpoint_id=configurable.get("checkpoint_id") or None,
        before=(before_id, "") if before_id else None,
        metadata=metadata,
    )
    thread_id = configurable.get("thread_id")
    return _Listing(
        query, None if thread_id is None else [str(thread_id)], sys.maxsize if limit is None else limit
    )
