"""A checkpointer and a store for LangGraph. See `_checkpoints` and `_memories` for the storage layout."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self, cast

from snakepit._client._aio_client import AsyncClient
from snakepit._client._client import Client
from snakepit._client._scope import Steps
from snakepit._values._known_secrets import hide
from snakepit._values._redaction import redact_strictly
from snakepit.errors import Invalid
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._fenced import fence, in_this_call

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
    from langgraph.store.base import BaseStore, Op, Result

from snakepit.integrations._approvals import run_turn
from snakepit.integrations._chat_models import wrap_chat_models
from snakepit.integrations._checkpoints import delta, records, rewrite
from snakepit.integrations._checkpoints.listing import Listing
from snakepit.integrations._checkpoints.lists import Entry, Lists
from snakepit.integrations._checkpoints.records import Query
from snakepit.integrations._checkpoints.serializer import Serializer
from snakepit.integrations._checkpoints.threads import Threads, while_in_use
from snakepit.integrations._memories import Memories
from snakepit.integrations._run_inputs import is_secret_field
from snakepit.integrations._turns import astream_turn, aturn_input, turn_input

if TYPE_CHECKING:
    # Since langgraph-checkpoint 4.1.
    from langgraph.checkpoint.base import DeltaChannelHistory

__all__ = [
    "SnakepitSaver",
    "SnakepitStore",
    "astream_turn",
    "aturn_input",
    "run_turn",
    "turn_input",
]

wrap_chat_models()


class _Clients:
    """A client for the sync methods, and one for the async methods."""

    def _connect(self, endpoints: str | Sequence[str], principal: str, timeout_s: float | None) -> None:
        self._client = Client(endpoints, principal=principal, timeout_s=timeout_s)
        self._async_client = AsyncClient(endpoints, principal=principal, timeout_s=timeout_s)
        # The worker's connection acts as the job's principal.
        if not principal:
            fence(self._client._sender, endpoints, timeout_s)
            fence(self._async_client._sender, endpoints, timeout_s)
        self._run = self._client._sender.run
        self._run_async = self._async_client._sender.run

    def close(self) -> None:
        """Close the connections used by the sync methods. Use `aclose` to close all connections."""
        self._client.close()

    async def aclose(self) -> None:
        """Close all connections. The data remains in the cluster."""
        self.close()
        await self._async_client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class SnakepitSaver(_Clients, BaseCheckpointSaver[int]):
    """A checkpointer for sync and async graphs. Each thread is the session `<prefix>langgraph/<thread_id>`.

    `endpoints`, `principal` and `timeout_s` work as in `snakepit.connect`. A thread expires `ttl_s` seconds
    after its last use, which defaults to the cluster's maximum TTL. Checkpoints share unchanged values and
    list items, so a chat's storage grows only by its new messages.

    Deleting the session whose id is `thread_id` deletes the thread too. With a `prefix` that the id doesn't
    begin with, that requires that a tool of the session has written to the thread.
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
        self._connect(endpoints, principal, timeout_s)
        self._threads = Threads(prefix, ttl_s)

    # Type checkers would accept every attribute if they saw this.
    if not TYPE_CHECKING:

        def __getattribute__(self, name: str) -> Any:
            # LangGraph looks this method up when a run starts. After parallel tasks, it calls it from the
            # callbacks of futures, which have no context, so these writes would escape the fence of a job.
            found = super().__getattribute__(name)
            return in_this_call(found) if name == "put_writes" else found

    # --- sync ---

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Return the checkpoint that `config` identifies, or else the latest in its namespace, or None."""
        return self._run(self._get(config))

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,  # noqa: A002
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """Iterate over the checkpoints of one thread or all threads, newest first.

        Searching all threads doesn't reset their TTL.
        """
        listing = self._listing(config, filter, before, limit)
        while listing.has_more:
            yield from self._run(listing.next_page())

    def get_delta_channel_history(
        self, *, config: RunnableConfig, channels: Sequence[str]
    ) -> Mapping[str, DeltaChannelHistory]:
        """Return each channel's last stored value before a checkpoint, and the writes since then."""
        return self._run(self._delta_history(config, channels))

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,  # noqa: ARG002
    ) -> RunnableConfig:
        """Store a checkpoint and return the config that identifies it."""
        return self._run(self._put(config, checkpoint, metadata))

    def put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        """Store the writes of a task that started from the checkpoint in `config`."""
        self._run(self._put_writes(config, writes, task_id, task_path))

    def delete_thread(self, thread_id: str) -> None:
        """Delete a thread with all its namespaces, if it exists."""
        self._run(self._threads.delete(str(thread_id)))

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Delete the checkpoints whose `run_id` metadata is one of these. Scans every thread's index."""
        self._run(self._delete_for_runs(run_ids))

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Atomically copy a thread's checkpoints to another thread. A missing source counts as empty."""
        self._run(self._copy(str(source_thread_id), str(target_thread_id)))

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Keep only the latest checkpoint in each namespace (`keep_latest`), or delete them all (`delete`).

        Ancestors that a `DeltaChannel` depends on are also kept. Raises Conflict if concurrent writes to a
        thread prevent pruning for 5 s.
        """
        self._run(self._prune(thread_ids, strategy))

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
        listing = self._listing(config, filter, before, limit)
        while listing.has_more:
            for found in await self._run_async(listing.next_page()):
                yield found

    async def aget_delta_channel_history(
        self, *, config: RunnableConfig, channels: Sequence[str]
    ) -> Mapping[str, DeltaChannelHistory]:
        """See `get_delta_channel_history`."""
        return await self._run_async(self._delta_history(config, channels))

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

    # --- steps for both ---

    def _get(self, config: RunnableConfig) -> Steps[CheckpointTuple | None]:
        thread_id, namespace = _thread_and_namespace(config)
        query = Query(namespace, get_checkpoint_id(config) or None)
        return self._threads.read(thread_id, lambda lists: self._newest(lists, thread_id, query))

    def _newest(self, lists: Lists, thread_id: str, query: Query) -> Steps[CheckpointTuple | None]:
        """Read a checkpoint, and remember where its values are."""
        serializer = Serializer(self.serde)
        found = yield from records.find(lists, serializer, query, 1)
        lists.was_read = True
        key = next(iter(found.checkpoints), None)
        return None if key is None else found.load(key, thread_id, serializer, lists.places)

    def _listing(
        self,
        config: RunnableConfig | None,
        metadata: dict[str, Any] | None,
        before: RunnableConfig | None,
        limit: int | None,
    ) -> Listing:
        configurable = (config or {}).get("configurable", {})
        before_id = get_checkpoint_id(before) if before else None
        query = Query(
            namespace=configurable.get("checkpoint_ns"),
            checkpoint_id=configurable.get("checkpoint_id") or None,
            before=(before_id, "") if before_id else None,
            metadata=metadata,
        )
        thread_id = None if configurable.get("thread_id") is None else str(configurable["thread_id"])
        count = sys.maxsize if limit is None else limit
        return Listing(self._threads, Serializer(self.serde), thread_id, query, count)

    def _delta_history(
        self, config: RunnableConfig, channels: Sequence[str]
    ) -> Steps[Mapping[str, DeltaChannelHistory]]:
        if not channels:
            return {}
        thread_id, namespace = _thread_and_namespace(config)
        query = Query(namespace, get_checkpoint_id(config) or None)
        found = yield from self._threads.read(
            thread_id, lambda lists: delta.history(lists, Serializer(self.serde), query, channels)
        )
        return found or {channel: {"writes": []} for channel in channels}

    def _put(
        self, config: RunnableConfig, checkpoint: Checkpoint, metadata: CheckpointMetadata
    ) -> Steps[RunnableConfig]:
        thread_id, namespace = _thread_and_namespace(config)
        store = records.prepare_checkpoint(
            Serializer(self.serde),
            checkpoint,
            _metadata(config, metadata),
            namespace=namespace,
            parent_id=get_checkpoint_id(config),
        )

        def put(lists: Lists) -> Steps[None]:
            if not lists.was_read:
                # Without the places of the stored messages, all of them would be stored again.
                yield from while_in_use(lists, self._newest(lists, thread_id, Query(namespace)))
            yield from store(lists)

        yield from self._threads.write(thread_id, put)
        return records.to_config(thread_id, namespace, checkpoint["id"])

    def _put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str
    ) -> Steps[None]:
        thread_id, namespace = _thread_and_namespace(config)
        entry = Entry(namespace, config["configurable"]["checkpoint_id"])
        store = records.prepare_writes(
            Serializer(self.serde), writes, entry=entry, task_id=task_id, task_path=task_path
        )
        return self._threads.write(thread_id, store)

    def _delete_for_runs(self, run_ids: Sequence[str]) -> Steps[None]:
        # Checkpoints without a run have an empty id.
        wanted = set(map(str, run_ids)) - {""}
        if wanted:
            search = self._threads.without_use()
            for thread_id in (yield from search.ids()):
                if (yield from search.read(thread_id, lambda lists: rewrite.has_runs(lists, wanted))):
                    yield from self._threads.change(
                        thread_id, lambda lists: rewrite.remove_runs(lists, wanted)
                    )

    def _copy(self, source_id: str, target_id: str) -> Steps[None]:
        if source_id == target_id:
            return
        copy = yield from self._threads.read(source_id, rewrite.read_all)
        if copy is not None:
            yield from self._threads.seal_like(target_id, source_id)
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
                    thread_id, lambda lists: rewrite.keep_latest(lists, Serializer(self.serde))
                )


class SnakepitStore(_Clients, BaseStore):
    """A cross-thread memory store for sync and async graphs, without semantic search or item expiry.

    Each namespace is stored as the session `<prefix>langgraph-store/<labels>`. Values are JSON of any size.
    `endpoints`, `principal` and `timeout_s` work as in `snakepit.connect`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = "",
        *,
        prefix: str = "",
        principal: str = "",
        timeout_s: float | None = None,
    ) -> None:
        self._connect(endpoints, principal, timeout_s)
        self._memories = Memories(prefix)

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """Run the reads, then the writes. Not atomic: after an error, some writes may have been applied."""
        return self._run(self._memories.batch(ops))

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        """See `batch`."""
        return await self._run_async(self._memories.batch(ops))


def _metadata(config: RunnableConfig, metadata: CheckpointMetadata) -> CheckpointMetadata:
    """LangGraph copies every scalar of `configurable`, which is also how tools get a user's credentials."""
    held = config.get("configurable", {})
    return cast(
        "CheckpointMetadata",
        {
            name: hide(redact_strictly(value)) if name in held and isinstance(value, str) else value
            for name, value in get_checkpoint_metadata(config, metadata).items()
            if name not in held or not is_secret_field(name, value)
        },
    )


def _thread_and_namespace(config: RunnableConfig) -> tuple[str, str]:
    configurable = config.get("configurable", {})
    if configurable.get("thread_id") is None:
        raise Invalid('the config has no thread_id; pass {"configurable": {"thread_id": …}}')
    return str(configurable["thread_id"]), configurable.get("checkpoint_ns") or ""
