"""Divides a worker's slots between its streams, and decides when the worker exits.

Only the newest stream accepts calls. Earlier ones are draining or broken, and keep a slot for each call until
its function ends. So each slot counts on one node. A function that doesn't end never returns its slot, so the
worker exits after its other work, and its platform replaces it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from snakepit import _threads
from snakepit._fleet import shutdown
from snakepit._offers.grpc_stream import GrpcStream
from snakepit._offers.transfer import transfer
from snakepit._proto.worker_v1_pb2 import Exit, Heartbeat, Hello, Welcome
from snakepit._transport._channels import MESSAGE_BYTES_MAX, Tls
from snakepit.worker._connection._connection import Connection, Observer, begin_drain
from snakepit.worker._execution._instances import Instances
from snakepit.worker._runtime import _life
from snakepit.worker._runtime._output import logger
from snakepit.worker._scheduling._dispatcher import Dispatcher

_LOST_CALL: Final = "a call that was lost with its stream did not end within the pool's cancel_grace_ms"


class Streams:
    """The streams that are open, stuck or still have calls. All methods belong to the connection's loop."""

    def __init__(self, slots: int, *, on_leave: Callable[[], None]) -> None:
        self.slots = slots
        self.exit_code = _life.EXIT_DRAINED
        # Set once the worker connects no more, and once a signal has limited the time to drain.
        self.leaving = asyncio.Event()
        self.stopping = asyncio.Event()
        self._on_leave = on_leave
        # The oldest comes first.
        self._streams: list[Stream] = []
        self._changed = asyncio.Event()

    @property
    def free_slots(self) -> int:
        """The slots that no call holds or waits for."""
        return self.slots - sum(stream.dispatcher.calls for stream in self._streams)

    async def wait_for_room(self) -> bool:
        """Wait until the worker should open a stream. False if it is leaving."""
        await self._wait(lambda: self.leaving.is_set() or self._has_room())
        return not self.leaving.is_set()

    async def wait_for_end(self) -> None:
        """Wait until all streams and their calls have ended."""
        await self._wait(lambda: not self._streams)

    def add(self, stream: Stream) -> None:
        """A node has accepted a stream."""
        for earlier in self._streams:
            earlier.dispatcher.release_threads()
        self._streams.append(stream)
        if self.leaving.is_set():
            stream.leave()
        self.update()

    def leave(self, exit_code: int, *, asked_by: Stream | None = None) -> None:
        """Drain all streams, and then exit. A node that asks for this drains its own stream."""
        self.exit_code = max(self.exit_code, exit_code)
        self.leaving.set()
        self._on_leave()
        for stream in self._streams:
            if stream is not asked_by:
                stream.leave()
        self._changed.set()

    def update(self) -> None:
        """Call this after any change that concerns an earlier stream."""
        self._streams = [it for it in self._streams if it.is_open or it.dispatcher.calls or it.stuck_reason]
        stuck = [it for it in self._streams if it.stuck_reason]
        others = [it for it in self._streams if not it.stuck_reason]
        if stuck and not others:
            shutdown.abort(stuck[0].stuck_reason)
        if stuck and not self.leaving.is_set() and not any(it.dispatcher.calls for it in others):
            self.leave(_life.EXIT_BROKEN)
            # Unlike an exit, a goodbye returns the calls in transit. It needs no answer from the node.
            for stream in others:
                stream.dispatcher.drain()
        for number, stream in enumerate(self._streams):
            stream.follow(self._streams[:number])
        self._changed.set()

    def _has_room(self) -> bool:
        return self.free_slots > 0 and all(stream.dispatcher.is_draining for stream in self._streams)

    async def _wait(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()


class Stream(Observer):
    """One stream, from its handshake to the end of its last function."""

    def __init__(self, target: str, tls: Tls | None, streams: Streams) -> None:
        self.connection = Connection(GrpcStream(target, MESSAGE_BYTES_MAX, tls), self)
        self.is_open = True
        # Why nobody waits for its calls any more; empty if they may still end.
        self.stuck_reason = ""
        self.welcome: Welcome
        self.dispatcher: Dispatcher
        self._node = (target, tls)
        self._streams = streams
        self._single_thread_tools: list[str] = []
        # What its heartbeats say about the earlier streams.
        self._report = Heartbeat()
        self._task: asyncio.Task[None]

    @property
    def slots(self) -> int:
        """The slots that its node may use."""
        return self._report.slots

    def start(self, hello: Hello, welcome: Welcome, dispatcher: Dispatcher, instances: Instances) -> None:
        """Serve in the background."""
        self.welcome, self.dispatcher = welcome, dispatcher
        self._single_thread_tools = list(hello.single_thread_tools)
        self._report.slots = hello.slots
        self._task = asyncio.create_task(self._serve(instances), name="stream")
        self._streams.add(self)

    def leave(self) -> None:
        """Ask the node for no more work."""
        if self.is_open:
            begin_drain(self.dispatcher)

    def follow(self, earlier: list[Stream]) -> None:
        """Use what the calls of the earlier streams leave free, and tell the node about any change."""
        held = sum(it.dispatcher.calls for it in earlier)
        self.dispatcher.reserve(held)
        has_thread = not any(it.dispatcher.uses_single_thread for it in earlier)
        report = Heartbeat(
            slots=max(0, self._streams.slots - held),
            blocked_tools=() if has_thread else self._single_thread_tools,
            # The node only waits for its own work before it retires the worker.
            is_stuck=bool(earlier) and all(it.stuck_reason for it in earlier),
        )
        if report != self._report:
            self._report = report
            self.connection.send_heartbeat()

    def fill_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Add what follows from the earlier streams."""
        heartbeat.MergeFrom(self._report)

    def on_exit(self, request: Exit) -> None:
        """Exit after the drain that follows, or as soon as no other stream has work."""
        if request.immediately:
            self._give_up(request.reason)
        else:
            logger.warning("draining and then exiting, because %s", request.reason)
            self._streams.leave(_life.EXIT_BROKEN, asked_by=self)

    def _give_up(self, reason: str) -> None:
        self.stuck_reason = self.stuck_reason or reason
        self._streams.update()
        logger.warning(
            "this worker serves until its other work has ended, and then exits, because %s", reason
        )

    async def _serve(self, instances: Instances) -> None:
        limit = asyncio.create_task(self._limit_drain(), name="drain")
        try:
            await transfer(
                self.connection, self.welcome, self.dispatcher, instances, self._node, is_fleet=True
            )
            await self.connection.close()
        except Exception as error:
            _threads.fail(error)
        limit.cancel()
        self.is_open = False
        self._streams.update()
        if self.dispatcher.calls:
            await asyncio.sleep(self.welcome.cancel_grace_ms / 1000)
        if self.dispatcher.calls:
            self._give_up(_LOST_CALL)

    async def _limit_drain(self) -> None:
        await self._streams.stopping.wait()
        timeout_s = self.welcome.drain_timeout_ms / 1000
        logger.info("draining: running calls and jobs have %g s to finish", timeout_s)
        await asyncio.sleep(timeout_s)
        shutdown.abort("calls are still running after the pool's drain_timeout_ms")
