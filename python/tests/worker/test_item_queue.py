"""The items of one job must not harm the other calls of its worker."""

from __future__ import annotations

import asyncio

from snakepit._proto.worker_v1_pb2 import FromWorker, Progress, Result
from snakepit.worker._outbox import Outbox

FRAMES, CHAT, OTHER = 1, 2, 3


def test_large_frames_neither_displace_nor_delay_other_calls() -> None:
    # The call and the item's number, which is 0 for a result.
    written: list[tuple[int, int]] = []

    async def write(message: FromWorker) -> None:
        written.extend((item.sequence, item.number) for item in message.results.progress)
        written.extend((result.sequence, 0) for result in message.results.results)

    async def run() -> None:
        outbox = Outbox(asyncio.get_running_loop(), lambda _: None)
        outbox.send_item(Progress(sequence=CHAT, number=1), 5)
        for number in range(1, 41):
            outbox.send_item(Progress(sequence=FRAMES, number=number), 1 << 20)
        outbox.send_item(Progress(sequence=CHAT, number=2), 5)
        for sequence in (FRAMES, CHAT, OTHER):
            outbox.post(Result(sequence=sequence))
        outbox.finish(FromWorker())
        await outbox.write_all(write)

    asyncio.run(run())
    assert written[:5] == [(CHAT, 1), (CHAT, 2), (FRAMES, 26), (CHAT, 0), (OTHER, 0)]
    assert written[5:] == [(FRAMES, number) for number in (*range(27, 41), 0)]
