"""The items of jobs share messages, and those of one job must not harm the other calls of its worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from unittest import mock

import pytest

from snakepit._proto.worker_v1_pb2 import FromWorker, Result
from snakepit.worker._jobs._item_sender import ItemSender
from snakepit.worker._wire import _outbox
from snakepit.worker._wire._item_queue import Item
from snakepit.worker._wire._outbox import DRAFT_INTERVAL_S, Outbox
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


class Connection:
    """An outbox whose timer and clock only the test moves."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.sent: list[Item] = []
        self.flushes: list[Callable[[], None]] = []
        monkeypatch.setattr(_outbox, "time", SimpleNamespace(monotonic=lambda: self.now))
        self.outbox = Outbox(mock.Mock(), lambda _: None)
        monkeypatch.setattr(self.outbox, "flush_drafts_later", self.flushes.append)
        monkeypatch.setattr(self.outbox._items, "add", lambda item, _bytes: self.sent.append(item))
        self.sender = ItemSender(self.outbox)


def test_only_the_first_item_and_one_after_a_pause_leave_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = Connection(monkeypatch)
    for number in range(1, 5):
        connection.sender.add(token(CHAT, number))
    assert connection.sent == [token(CHAT, 1)]
    (flush,) = connection.flushes
    flush()
    connection.now += DRAFT_INTERVAL_S
    connection.sender.add(token(CHAT, 5))
    assert connection.sent[1:] == [(*token(CHAT, 4), b'"abc"', b'"abc"'), token(CHAT, 5)]


def test_a_slow_job_waits_for_the_timer_while_others_send(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = Connection(monkeypatch)
    connection.sender.add(token(CHAT, 1))
    connection.now += DRAFT_INTERVAL_S
    ItemSender(connection.outbox).add(token(OTHER, 1))
    connection.sender.add(token(CHAT, 2))
    assert connection.sent == [token(CHAT, 1), token(OTHER, 1)]
    connection.flushes.pop()()
    assert connection.sent[2:] == [token(CHAT, 2)]


def test_a_run_has_one_type_no_payload_and_no_large_item(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = Connection(monkeypatch)
    kinds = [("a", None)] * 3 + [("b", None), ("b", b"x"), ("b", b"x"), ("b", None), ("b", None)]
    items: list[Item] = [(CHAT, n, url, b"%d" % n, payload) for n, (url, payload) in enumerate(kinds, 1)]
    large = (CHAT, 9, "b", bytes(1 << 19), None)
    for item in (*items, large):
        connection.sender.add(item)
    assert connection.sent == [items[0], (*items[2], b"2"), *items[3:6], (*items[7], b"7"), large]


def test_the_timer_slows_down_while_many_jobs_send() -> None:
    loop = mock.Mock()
    outbox, intervals_s = Outbox(loop, lambda _: None), []
    for jobs in (40, 100, 5000, 1, 1):
        for _ in range(jobs):
            outbox.flush_drafts_later(lambda: None)
        _, interval_s, flush = loop.call_soon_threadsafe.call_args.args
        intervals_s.append(interval_s)
        flush()
    assert intervals_s == [0.04, 0.04, 0.1, 0.25, 0.04]


@pytest.mark.parametrize("sends_runs", [True, False])
def test_jobs_share_a_timer_and_a_message(monkeypatch: pytest.MonkeyPatch, sends_runs: bool) -> None:
    monkeypatch.setattr(_outbox, "DRAFT_INTERVAL_S", float("inf"))

    async def run() -> FromWorker:
        loop = mock.Mock(wraps=asyncio.get_running_loop(), call_later=mock.Mock())
        outbox, written = Outbox(loop, lambda _: None), asyncio.Queue[FromWorker]()
        outbox.sends_runs = sends_runs
        writer = asyncio.create_task(outbox.write_all(written.put))
        for job in (CHAT, OTHER):
            sender = ItemSender(outbox)
            for number in range(1, 5):
                sender.add((job, number, "string", b"%d" % number, None))
            # One job's first item takes no other's waiting items along.
            assert [(it.sequence, it.number) for it in (await written.get()).results.progress] == [(job, 1)]
        ((_, flush),) = [call.args for call in loop.call_later.call_args_list]
        loop.call_soon_threadsafe.reset_mock()
        flush()
        message = await written.get()
        loop.call_soon_threadsafe.assert_not_called()
        writer.cancel()
        return message

    progress = asyncio.run(asyncio.wait_for(run(), WAIT_S)).results.progress
    runs = [(4, [b"2", b"3", b"4"])] if sends_runs else [(2, [b"2"]), (3, [b"3"]), (4, [b"4"])]
    sent = [(it.sequence, it.number, [*it.earlier_values, it.value.value]) for it in progress]
    assert sent == [(job, *run) for job in (CHAT, OTHER) for run in runs]
