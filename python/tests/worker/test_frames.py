from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest

from snakepit._proto.worker_v1_pb2 import FromWorker, Goodbye, Refusal, ToWorker, Welcome
from snakepit.worker._wire._frames import FrameStream
from tests.support.waiting import WAIT_S

LIMIT = 64 * 1024
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def framed(message: ToWorker | FromWorker) -> bytes:
    data = message.SerializeToString()
    return len(data).to_bytes(4, "big") + data


WELCOME = ToWorker(welcome=Welcome(node_id=7, pool="p"))


@asynccontextmanager
async def node(path: Path, serve: Serve, limit: int = LIMIT) -> AsyncIterator[FrameStream]:
    server = await asyncio.start_unix_server(serve, path)
    stream = FrameStream(str(path), limit)
    try:
        await stream.connect()
        yield stream
    finally:
        await stream.close()
        server.close()
        # The server notices the end of the connection one loop iteration later.
        await asyncio.sleep(0.05)


def run(
    tmp_path: Path, serve: Serve, act: Callable[[FrameStream], Awaitable[None]], limit: int = LIMIT
) -> None:
    async def main() -> None:
        async with asyncio.timeout(WAIT_S), node(tmp_path / "n.sock", serve, limit) as stream:
            await act(stream)

    asyncio.run(main())


def test_messages_are_complete_however_they_are_split(tmp_path: Path) -> None:
    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        data = framed(WELCOME) * 3
        for start in range(0, len(data), 5):
            writer.write(data[start : start + 5])
            await writer.drain()
            await asyncio.sleep(0)
        writer.write(framed(WELCOME) + framed(ToWorker()))
        writer.close()

    async def act(stream: FrameStream) -> None:
        assert [await stream.read() for _ in range(4)] == [WELCOME] * 4
        assert await stream.read() == ToWorker()
        assert await stream.read() is None
        assert stream.status() == (None, "")

    run(tmp_path, serve, act)


@pytest.mark.parametrize("piece", [1000, 100_003, 10_000_000])
def test_large_messages_are_complete_between_others(tmp_path: Path, piece: int) -> None:
    lengths = [0, 262_130, 262_140, 1_000_000, 300_000, 5, 600_000]
    messages = [ToWorker(welcome=Welcome(pool=("0123456" * length)[:length])) for length in lengths]

    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        data = b"".join(map(framed, messages))
        for start in range(0, len(data), piece):
            writer.write(data[start : start + piece])
            await writer.drain()
            await asyncio.sleep(0)
        writer.close()

    async def act(stream: FrameStream) -> None:
        assert [await stream.read() for _ in messages] == messages
        assert await stream.read() is None

    run(tmp_path, serve, act, 2_000_000)


def test_a_stream_is_idle_only_while_its_reader_sleeps(tmp_path: Path) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    async def act(stream: FrameStream) -> None:
        reading = asyncio.create_task(stream.read())
        for _ in range(2):
            # The task is about to look at the messages, so no thread may take them.
            assert not stream.is_idle
            await asyncio.sleep(0)
            assert stream.is_idle
            stream.resume_reading()
        await stream.end_writing()
        assert await reading is None
        assert not stream.is_idle

    run(tmp_path, serve, act)


def test_written_messages_are_framed(tmp_path: Path) -> None:
    received: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.read())
        writer.close()

    async def act(stream: FrameStream) -> None:
        goodbye = FromWorker(goodbye=Goodbye())
        await stream.write(goodbye)
        await stream.end_writing()
        assert await stream.read() is None
        assert received == [framed(goodbye)]
        with pytest.raises(ConnectionError):
            await stream.write(goodbye)

    run(tmp_path, serve, act)


def test_refusal_becomes_the_status(tmp_path: Path) -> None:
    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(framed(ToWorker(refusal=Refusal(code=7, message="not expected"))))
        writer.close()

    async def act(stream: FrameStream) -> None:
        assert await stream.read() is None
        assert stream.status() == (grpc.StatusCode.PERMISSION_DENIED, "not expected")

    run(tmp_path, serve, act)


def test_oversized_frame_ends_the_stream(tmp_path: Path) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((LIMIT + 1).to_bytes(4, "big"))
        with contextlib.suppress(ConnectionError):
            await reader.read()
        writer.close()

    async def act(stream: FrameStream) -> None:
        assert await stream.read() is None
        assert f"{LIMIT + 1} bytes" in stream.status()[1]

    run(tmp_path, serve, act)


def test_writer_waits_for_a_slow_node(tmp_path: Path) -> None:
    go = asyncio.Event()
    received_bytes = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal received_bytes
        await go.wait()
        while data := await reader.read(LIMIT):
            received_bytes += len(data)
        writer.close()

    async def act(stream: FrameStream) -> None:
        large = FromWorker()
        large.results.results.add(sequence=1, stdout="x" * 60_000)

        async def write() -> None:
            for _ in range(64):
                await stream.write(large)

        writing = asyncio.create_task(write())
        finished, _ = await asyncio.wait((writing,), timeout=0.2)
        assert not finished
        go.set()
        await writing
        await stream.end_writing()
        assert await stream.read() is None
        assert received_bytes == 64 * len(framed(large))

    run(tmp_path, serve, act)
