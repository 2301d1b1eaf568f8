"""The items of jobs share messages, and those of one job must not harm the other calls of its worker."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from snakepit._proto.worker_v1_pb2 import FromWorker, Result
from snakepit.worker._wire import _outbox
from snakepit.worker._wire._outbox import Outbox
from tests.support.waiting import WAIT_S

FRAMES, CHAT, OTHER = 1, 2, 3


def token(sequence, number):
    return sequence, number, "string", b'"abc"', None


def test_large_frames_neither_displace_nor_delay_other_calls() -> None:
    # The call and the item's number, which is 0 for a result.
    written: list[tuple[int, int]] = []

    async def write(message: FromWorker) -> None:
        written.extend((item.sequence, item.number) for item in message.results.progress)
        written.extend((result.sequence, 0) for result in message.results.results)

    async def run() -> None:
        outbox = Outbox(asyncio.get_running_loop(), lambda _: None)
        outbox.send_item(token(CHAT, 1), 5)
        for number in range(1, 41):
            outbox.send_item(token(FRAMES, number), 1 << 20)
        outbox.send_item(token(CHAT, 2), 5)
        assert outbox.is_congested(FRAMES)
        assert not outbox.is_congested(OTHER)
        for sequence in (FRAMES, CHAT, OTHER):
            outbox.post(Result(sequence=sequence))
        outbox.finish(FromWorker())
        await outbox.write_all(write)

    asyncio.run(run())
    assert written[:5] == [(CHAT, 1), (CHAT, 2), (FRAMES, 1), (CHAT, 0), (OTHER, 0)]
    assert written[5:] == [(FRAMES, number) for number in (*range(2, 41), 0)]


@pytest.mark.parametrize("trigger", ["timer", "first item", "full message", "result"])
def test_frequent_items_share_one_write_and_wake_nobody(
    monkeypatch: pytest.MonkeyPatch, trigger: str
) -> None:
    # All items count as frequent, and only the test fires the timer.
    monkeypatch.setattr(_outbox, "_FLUSH_INTERVAL_S", float("inf"))

    async def run() -> None:
        loop = mock.Mock(wraps=asyncio.get_running_loop(), call_later=mock.Mock())
        outbox, written = Outbox(loop, lambda _: None), asyncio.Queue[FromWorker]()
        writer = asyncio.create_task(outbox.write_all(written.put))
        outbox.send_item(token(CHAT, 2), 5)
        assert len((await written.get()).results.progress) == 1

        items = [token(job, number) for job in (CHAT, FRAMES) for number in range(3, 53)]
        for item in items:
            outbox.send_item(item, 5)
            await asyncio.sleep(0)
        assert (written.empty(), loop.call_soon_threadsafe.call_count) == (True, 1)

        if trigger == "timer":
            _, flush, *arguments = loop.call_later.call_args.args
            flush(*arguments)
        elif trigger == "result":
            outbox.post(Result(sequence=CHAT))
        else:
            number, size = (1, 5) if trigger == "first item" else (2, _outbox.BATCH_BYTES_MAX)
            outbox.send_item(token(OTHER, number), size)
        sent = (await written.get()).results.progress[: len(items)]
        assert [(it.sequence, it.number, it.value.type_url, it.value.value, None) for it in sent] == items
        writer.cancel()

    asyncio.run(asyncio.wait_for(run(), WAIT_S))
