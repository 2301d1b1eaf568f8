"""Runs the calls of one stream to a node that did not start this process."""

from __future__ import annotations

from snakepit._offers import process_hooks
from snakepit._proto.worker_v1_pb2 import Welcome
from snakepit._transport._channels import MESSAGE_BYTES_MAX, Tls
from snakepit.worker._calls._callbacks import Callbacks
from snakepit.worker._connection._connection import Connection
from snakepit.worker._execution._instances import Instances
from snakepit.worker._runner import Runner
from snakepit.worker._scheduling._dispatcher import Dispatcher


async def transfer(
    connection: Connection,
    welcome: Welcome,
    dispatcher: Dispatcher,
    instances: Instances,
    node: tuple[str, Tls | None],
    *,
    is_fleet: bool = False,
) -> bool:
    """Returns False if the stream breaks. That cancels its calls, because no other stream can answer them."""
    (target, tls), outbox, telemetry = node, dispatcher.outbox, dispatcher.telemetry
    bytes_max = min(welcome.message_bytes_max or MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX)
    outbox.limit_messages(bytes_max)
    callbacks = Callbacks(target, bytes_max, tls, is_fleet=is_fleet)
    runner = Runner(
        instances,
        callbacks,
        outbox,
        dispatcher.tools,
        bytes_max,
        appends=dispatcher.appends,
        telemetry=telemetry,
    )
    dispatcher.start(runner, chunk_credits=welcome.chunk_credits)
    process_hooks.add(telemetry)
    try:
        return await connection.serve(welcome, dispatcher, outbox, telemetry)
    finally:
        process_hooks.remove(telemetry)
        dispatcher.close()
        callbacks.close()
