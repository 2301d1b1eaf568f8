"""The stream between a worker and its node as frames on a Unix socket: a message after its length."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections import deque
from typing import Final
from weakref import WeakSet

import grpc
from google.protobuf.message import DecodeError

from snakepit._proto.worker_v1_pb2 import FromWorker, ToWorker

_LENGTH_BYTES: Final = 4
CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
_CONNECT_TIMEOUT_S: Final = 1.0
_RECEIVE_BYTES: Final = 256 * 1024
# If more bytes are unsent, writers on the loop wait for the node.
_UNSENT_BYTES_MAX: Final = 256 * 1024


# All open streams, so that a forked child can close its copies.
_OPEN: Final[WeakSet[FrameStream]] = WeakSet()


def close_in_child() -> None:
    """Close the copies of all streams in a forked child. The worker's streams stay open."""
    for stream in _OPEN:
        stream.close_copy()


class FrameStream:
    """A connection to the socket at `path`, with the methods of `_connection.Stream`.

    Only one reader is active: the loop, or, between `pause_reading` and `resume_reading`, the thread that
    calls `receive`. `send` can be called from any thread; all other methods belong to the loop.
    """

    def __init__(self, path: str, bytes_max: int) -> None:
        self._path = path
        self._bytes_max = bytes_max
        self._loop: asyncio.AbstractEventLoop
        self._socket: socket.socket | None = None
        self._received = memoryview(bytearray(_RECEIVE_BYTES))
        self._buffer = bytearray()
        # A large message is received in place, which saves copying it. `_missing` is its unfilled end.
        self._large = bytearray()
        self._missing = memoryview(self._large)
        # Received messages that were not processed yet. Only the active reader uses them.
        self.messages: deque[ToWorker] = deque()
        self._reads_on_loop = False
        self._reader: asyncio.Future[None] | None = None
        self._send_lock = threading.Lock()
        self._unsent = bytearray()
        self._writer: asyncio.Future[None] | None = None
        self._ends_writing = False
        # True after the last message.
        self.ended = False
        self._code: grpc.StatusCode | None = None
        self._details = ""

    async def connect(self) -> None:
        """Connect to the node. Raises OSError if nothing listens on the socket."""
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            # asyncio's own connect treats the socket as connected even if the listener's queue is full.
            connection.settimeout(_CONNECT_TIMEOUT_S)
            connection.connect(self._path)
        except OSError:
            connection.close()
            raise
        connection.setblocking(False)
        self._loop = asyncio.get_running_loop()
        self._socket = connection
        _OPEN.add(self)
        self.resume_reading()

    async def read(self) -> ToWorker | None:
        """The next message; None at the end of the stream."""
        while not self.messages:
            if self.ended:
                return None
            self._reader = self._loop.create_future()
            await self._reader
        return self.messages.popleft()

    async def write(self, message: FromWorker) -> None:
        """Send a message. Waits if the node is slow to receive. Raises ConnectionError."""
        self.send(message)
        while len(self._unsent) > _UNSENT_BYTES_MAX and not self.ended:
            self._writer = self._loop.create_future()
            await self._writer

    def send(self, message: FromWorker) -> None:
        """Send a message, or buffer it if the socket is full. For any thread. Raises ConnectionError."""
        data = message.SerializeToString()
        frame = len(data).to_bytes(_LENGTH_BYTES, "big") + data
        with self._send_lock:
            if self._socket is None or self.ended or self._ends_writing:
                raise ConnectionResetError("the stream to the node is closed")
            if self._unsent:
                self._unsent += frame
                return
            try:
                sent = self._socket.send(frame)
            except BlockingIOError:
                sent = 0
            if sent < len(frame):
                self._unsent += memoryview(frame)[sent:]
                self._loop.call_soon_threadsafe(self._wait_for_room)

    async def end_writing(self) -> None:
        """Signal the end of the stream to the node, after all buffered data."""
        with self._send_lock:
            if self._socket is None or self.ended:
                return
            self._ends_writing = True
            if not self._unsent:
                self._shut_down_writing()

    async def close(self) -> None:
        """Close the connection. No thread may still read it."""
        self.pause_reading()
        with self._send_lock:
            self.ended = True
            if self._socket is not None:
                self._loop.remove_writer(self._socket.fileno())
                self._socket.close()
                self._socket = None
        self._wake_waiters()

    def close_copy(self) -> None:
        """Close the descriptor in a forked child, where the loop does not run."""
        self.ended = True
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def status(self) -> tuple[grpc.StatusCode | None, str]:
        """The status with which the node refused or ended the stream. The code is None if it is not known."""
        return self._code, self._details

    # --- reading ---

    @property
    def is_idle(self) -> bool:
        """Whether the loop sleeps in `read`. Only then may a thread take over `messages`."""
        return not (self.ended or self.messages or self._reader is None or self._reader.done())

    def pause_reading(self) -> None:
        """Stop reading on the loop, so that a thread can read."""
        if self._reads_on_loop and self._socket is not None:
            self._loop.remove_reader(self._socket.fileno())
        self._reads_on_loop = False

    def resume_reading(self) -> None:
        """Read on the loop again, beginning with messages that a thread has left."""
        if self.ended or self._socket is None:
            self._wake_waiters()
            return
        if not self._reads_on_loop:
            self._reads_on_loop = True
            self._loop.add_reader(self._socket.fileno(), self._readable)
        self._wake_reader()

    def fileno(self) -> int:
        """The socket's descriptor, for a thread that waits for data."""
        assert self._socket is not None  # noqa: S101
        return self._socket.fileno()

    def receive(self) -> None:
        """Read available data into `messages`, without waiting. Only the active reader may call it."""
        if self._socket is None or self.ended:
            return
        try:
            length = self._socket.recv_into(self._missing or self._received)
        except BlockingIOError:
            return
        except OSError as error:
            self._end(str(error))
            return
        if not length:
            self._end("")
            return
        if self._missing:
            self._missing = self._missing[length:]
            if not self._missing:
                self._decode(self._large)
                self._begin_large(0, b"")
            return
        if not self._buffer and self._is_whole(length):
            self._decode(bytes(self._received[_LENGTH_BYTES:length]))
            return
        self._buffer += self._received[:length]
        self._parse()

    def _readable(self) -> None:
        self.receive()
        if self.ended:
            self.pause_reading()
            self._wake_waiters()
        elif self.messages:
            self._wake_reader()

    def _parse(self) -> None:
        """Decode the complete messages in the buffer."""
        buffer = self._buffer
        start, end = 0, len(buffer)
        while end - start >= _LENGTH_BYTES:
            length = int.from_bytes(buffer[start : start + _LENGTH_BYTES], "big")
            if length > self._bytes_max:
                self._end(f"a message has {length} bytes, the limit is {self._bytes_max}")
                return
            if end - start - _LENGTH_BYTES < length:
                if length > _RECEIVE_BYTES:
                    self._begin_large(length, buffer[start + _LENGTH_BYTES :])
                    start = end
                break
            start += _LENGTH_BYTES
            self._decode(buffer[start : start + length])
            if self.ended:
                return
            start += length
        del buffer[:start]

    def _begin_large(self, length: int, beginning: bytes | bytearray) -> None:
        self._large = bytearray(length)
        self._large[: len(beginning)] = beginning
        self._missing = memoryview(self._large)[len(beginning) :]

    def _is_whole(self, length: int) -> bool:
        """Whether the received data is exactly one message, as it is for single calls."""
        size = length - _LENGTH_BYTES
        return 0 <= size <= self._bytes_max and int.from_bytes(self._received[:_LENGTH_BYTES], "big") == size

    def _decode(self, data: bytes | bytearray) -> None:
        try:
            # Protobuf 5.26 rejects a bytearray. All versions accept a view, but the stubs omit it.
            message = ToWorker.FromString(memoryview(data))  # type: ignore[arg-type]
        except DecodeError as error:
            self._end(f"a message is malformed: {error}")
            return
        if message.HasField("refusal"):
            self._code = CODES.get(message.refusal.code, grpc.StatusCode.UNKNOWN)
            self._details = message.refusal.message
        else:
            self.messages.append(message)

    def _end(self, details: str) -> None:
        self.ended = True
        self._details = self._details or details

    def _wake_waiters(self) -> None:
        self._wake_reader()
        self._wake_writer()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    # --- writing ---

    def _wait_for_room(self) -> None:
        if self._socket is not None:
            self._loop.add_writer(self._socket.fileno(), self._writable)

    def _writable(self) -> None:
        with self._send_lock:
            if self._socket is None:
                return
            try:
                del self._unsent[: self._socket.send(self._unsent)]
            except BlockingIOError:
                return
            except OSError:
                # The reader will find out how the stream ended.
                self._unsent.clear()
            if not self._unsent:
                self._loop.remove_writer(self._socket.fileno())
                if self._ends_writing:
                    self._shut_down_writing()
        if len(self._unsent) <= _UNSENT_BYTES_MAX:
            self._wake_writer()

    def _shut_down_writing(self) -> None:
        assert self._socket is not None  # noqa: S101
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def _wake_writer(self) -> None:
        if self._writer is not None and not self._writer.done():
            self._writer.set_result(None)
