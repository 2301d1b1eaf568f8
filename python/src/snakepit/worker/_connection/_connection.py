"""One connection to a node: the handshake, then messages in both directions until the stream ends."""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import Final, Protocol

import grpc

from snakepit import _threads
from snakepit._proto.worker_v1_pb2 import (
    Draining,
    Exit,
    FromWorker,
    Heartbeat,
    HeartbeatAck,
    Hello,
    ToWorker,
    Welcome,
)
from snakepit._transport._status import from_status, is_untrusted
from snakepit._transport._wording import is_older_protocol
from snakepit.errors import Refused, SnakepitError, Unavailable
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._runtime._output import logger
from snakepit.worker._scheduling._dispatcher import Dispatcher
from snakepit.worker._wire._frames import FrameStream
from snakepit.worker._wire._outbox import Outbox

HEARTBEAT_INTERVAL_DEFAULT_MS: Final = 1000
# Time limits for the node's welcome message, and for the end of the stream after a goodbye.
WELCOME_TIMEOUT_S: Final = 10.0
GOODBYE_TIMEOUT_S: Final = 1.0
_CLOSE_TIMEOUT_S: Final = 1.0
# The `Welcome.revision` from which a node reads `Progress.earlier_values`.
_RUNS_REVISION: Final = 3
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
# Codes after which another attempt would get the same answer.
_PERMANENT_CODES: Final = frozenset(
    (
        grpc.StatusCode.UNAUTHENTICATED,
        grpc.StatusCode.PERMISSION_DENIED,
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.ALREADY_EXISTS,
        grpc.StatusCode.FAILED_PRECONDITION,
    )
)


class NodeTooOld(Unavailable):
    """A later attempt can succeed, once an operator has upgraded the node."""


class Stream(Protocol):
    """Carries messages: frames on a Unix socket for a node's own workers, gRPC for other processes."""

    async def connect(self) -> None:
        """Connect to the node. Raises OSError."""

    async def read(self) -> ToWorker | None:
        """The next message; None at the end of the stream."""

    async def write(self, message: FromWorker) -> None:
        """Send a message. Raises ConnectionError."""

    async def end_writing(self) -> None:
        """Signal the end of the stream to the node."""

    async def close(self) -> None:
        """Close the stream, in any state."""

    def status(self) -> tuple[grpc.StatusCode | None, str]:
        """The status with which the node refused or ended the stream. The code is None if it is not known."""


class Observer:
    """Takes part in the messages that only external workers use. This base class ignores them."""

    def fill_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Add to a heartbeat before it is sent."""

    def on_heartbeat_ack(self, ack: HeartbeatAck) -> None:
        """The node has answered a heartbeat."""

    def on_exit(self, request: Exit) -> None:
        """The node wants this process to exit."""


class Connection:
    """One stream, from the hello message to the end."""

    def __init__(self, stream: Stream, observer: Observer | None = None) -> None:
        self._stream = stream
        self._observer = observer or Observer()
        self._dispatcher: Dispatcher | None = None

    async def handshake(self, hello: Hello, *, timeout_s: float | None = WELCOME_TIMEOUT_S) -> Welcome:
        """Send the hello message and wait for the welcome message.

        Raises Unavailable if the node does not answer in time, and Refused if it rejects the worker.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._stream.connect()
                await self._stream.write(FromWorker(hello=hello))
                response = await self._stream.read()
        except TimeoutError:
            raise Unavailable(f"the node did not answer within {timeout_s:.1f} s") from None
        except OSError as error:
            raise self._connect_error() from error
        if response is None:
            raise self._connect_error()
        if response.WhichOneof("message") != "welcome":
            raise Unavailable("the node's first message is not a welcome; it may have a different version")
        return response.welcome

    async def serve(
        self, welcome: Welcome, dispatcher: Dispatcher, outbox: Outbox, telemetry: Telemetry
    ) -> bool:
        """Transfer messages in both directions. Returns True after a drain, False if the stream breaks."""
        telemetry.begin()
        self._dispatcher = dispatcher
        outbox.sends_runs = welcome.revision >= _RUNS_REVISION
        frames = self._stream if isinstance(self._stream, FrameStream) else None
        dispatcher.attach(frames)
        dispatcher.appends.attach(frames, welcome.message_bytes_max)
        try:
            return await self._transfer(welcome, dispatcher, outbox, telemetry)
        finally:
            dispatcher.appends.detach()
            dispatcher.attach(None)

    def send_heartbeat(self) -> None:
        """Send the next heartbeat now."""
        if self._dispatcher is not None:
            self._dispatcher.is_heartbeat_due.set()

    async def close(self) -> None:
        """Close the connection, in any state."""
        await self._stream.close()

    async def _transfer(
        self, welcome: Welcome, dispatcher: Dispatcher, outbox: Outbox, telemetry: Telemetry
    ) -> bool:
        reading = asyncio.create_task(self._read(dispatcher, outbox, telemetry), name="read")
        writing = asyncio.create_task(outbox.write_all(self._stream.write), name="write")
        interval_s = (welcome.heartbeat_interval_ms or HEARTBEAT_INTERVAL_DEFAULT_MS) / 1000
        heartbeats = asyncio.create_task(
            self._send_heartbeats(outbox, dispatcher, telemetry, interval_s), name="beat"
        )
        ended, _ = await asyncio.wait((reading, writing, heartbeats), return_when=asyncio.FIRST_COMPLETED)
        heartbeats.cancel()
        for task in ended:
            error = None if task.cancelled() else task.exception()
            if error is not None and not isinstance(error, OSError):
                _threads.fail(error)
        if outbox.finishing:
            # The node may have closed the stream after the goodbye, before its write has returned.
            await asyncio.wait((writing,), timeout=GOODBYE_TIMEOUT_S)
        if not writing.done() or writing.exception() is not None:
            logger.error("the stream to the node broke: %s", self._end_reason())
            reading.cancel()
            writing.cancel()
            await asyncio.wait((reading, writing), timeout=_CLOSE_TIMEOUT_S)
            return False
        await self._stream.end_writing()
        await asyncio.wait((reading,), timeout=GOODBYE_TIMEOUT_S)
        return True

    async def _read(self, dispatcher: Dispatcher, outbox: Outbox, telemetry: Telemetry) -> None:
        while (message := await self._stream.read()) is not None:
            match message.WhichOneof("message"):
                case "appended":
                    dispatcher.appends.receive(message.appended)
                case "calls":
                    dispatcher.accept(message.calls.calls)
                case "chunk_credits":
                    credits = message.chunk_credits
                    outbox.acknowledge_chunks(credits.sequence, credits.credits)
                    dispatcher.add_chunk_credits(credits.sequence, credits.credits)
                case "cancel":
                    dispatcher.cancel(message.cancel)
                case "drain":
                    dispatcher.drain(message.drain.deadline_ms)
                case "telemetry":
                    telemetry.apply(message.telemetry)
                case "heartbeat_ack":
                    self._observer.on_heartbeat_ack(message.heartbeat_ack)
                case "exit":
                    self._observer.on_exit(message.exit)
                case other:
                    logger.warning("the node sent an unknown message: %s", other)

    def _connect_error(self) -> SnakepitError:
        code, details = self._stream.status()
        error = from_status(code, details)
        if is_untrusted(error):
            return error
        if is_older_protocol(details):
            return NodeTooOld(
                "the node runs an older release, which can't run this worker's workflows; "
                "hint: upgrade the node"
            )
        error_type = Refused if code in _PERMANENT_CODES else Unavailable
        return error_type(f"the node refused the connection: {self._end_reason()}")

    def _end_reason(self) -> str:
        """The status with which the stream ended, for messages."""
        code, details = self._stream.status()
        texts = (code.name if code is not None else "", details)
        return ": ".join(text for text in texts if text) or "no status"

    async def _send_heartbeats(
        self, outbox: Outbox, dispatcher: Dispatcher, telemetry: Telemetry, interval_s: float
    ) -> None:
        number = 0
        while True:
            number += 1
            dispatcher.is_heartbeat_due.clear()
            rss_bytes = _rss_bytes()
            blocker = dispatcher.loop_blocker()
            heartbeat = Heartbeat(
                number=number,
                running=dispatcher.running,
                rss_bytes=rss_bytes,
                loop_blocked=blocker == "cancelled",
                blocked_tools=dispatcher.blocked_tools,
            )
            self._observer.fill_heartbeat(heartbeat)
            # If the culprit is unknown, the worker gets as much time as one whose tool holds the GIL.
            if blocker != "unknown":
                outbox.send(FromWorker(heartbeat=heartbeat))
            telemetry.memory(rss_bytes)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(interval_s):
                    await dispatcher.is_heartbeat_due.wait()


def begin_drain(dispatcher: Dispatcher) -> None:
    """Ask the node for no more work. The drain begins with its answer, after all calls in transit."""
    dispatcher.suspend_workflows()
    dispatcher.outbox.send(FromWorker(draining=Draining()))


def _rss_bytes() -> int:
    try:
        with open("/proc/self/statm", encoding="ascii") as statm:
            return int(statm.read().split()[1]) * _PAGE_BYTES
    except OSError:
        return 0
