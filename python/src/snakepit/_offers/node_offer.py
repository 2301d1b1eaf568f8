"""Offers the tools of a process to one node that did not start it, and reconnects until it is stopped."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import socket
import uuid
from dataclasses import dataclass
from typing import Final

from snakepit._offers.grpc_stream import GrpcStream
from snakepit._offers.job_source import Candidate, JobSource
from snakepit._offers.transfer import transfer
from snakepit._proto.worker_v1_pb2 import Welcome
from snakepit._transport._channels import MESSAGE_BYTES_MAX, Tls
from snakepit._transport._methods import PRINCIPAL
from snakepit.errors import Refused, SnakepitError, Unavailable
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._connection._connection import Connection, NodeTooOld, begin_drain
from snakepit.worker._connection._hello import hello
from snakepit.worker._execution._instances import Instances
from snakepit.worker._host import Host
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._dispatcher import Dispatcher
from snakepit.worker._scheduling._shared_slots import SharedSlots

logger: Final = logging.getLogger("snakepit.serve")
DELAY_MIN_S: Final = 0.1
DELAY_MAX_S: Final = 5.0
# A later attempt can succeed after a permanent refusal, for example if another pool has given up the name.
_DELAY_REFUSED_S: Final = 30.0
CREDITS_PER_SLOT: Final = 2


@dataclass(frozen=True, slots=True)
class OfferSettings:
    """The settings that all streams of a process share."""

    name: str
    worker_id: str
    host: Host
    instances: Instances
    slots: int
    principal: str
    tls: Tls | None
    shared_slots: SharedSlots
    tools: ToolLoop
    # None if there is only one stream.
    job_source: JobSource | None


class Offer:
    """The streams to one node, one after the other. All methods belong to the loop."""

    def __init__(self, target: str, settings: OfferSettings) -> None:
        self.target = target
        # The id of the node while there is a stream to it, otherwise 0.
        self.node_id = 0
        # The error of the last attempt; None if it opened a stream.
        self.error: SnakepitError | None = None
        # Set after the first attempt.
        self.tried = asyncio.Event()
        self._settings = settings
        self._stopping = asyncio.Event()

    def stop(self) -> None:
        """Let running calls end, say goodbye, and do not connect again."""
        self._stopping.set()

    async def run(self) -> None:
        """Serve until stopped, over any number of streams."""
        delay_s = DELAY_MIN_S
        while not self._stopping.is_set():
            try:
                await self._serve_once()
                delay_s = DELAY_MIN_S
            except (Unavailable, Refused) as error:
                is_refused = isinstance(error, Refused | NodeTooOld)
                logger.log(logging.ERROR if is_refused else logging.DEBUG, "%s: %s", self.target, error)
                self._record_attempt(error)
                delay_s = _DELAY_REFUSED_S if is_refused else min(DELAY_MAX_S, 2 * delay_s)
            with contextlib.suppress(TimeoutError):
                random_delay_s = delay_s * random.uniform(0.5, 1.0)  # noqa: S311
                await asyncio.wait_for(self._stopping.wait(), random_delay_s)

    async def _serve_once(self) -> None:
        settings = self._settings
        metadata = ((PRINCIPAL, settings.principal),) if settings.principal else ()
        stream = GrpcStream(self.target, MESSAGE_BYTES_MAX, settings.tls, metadata=metadata)
        source = settings.job_source
        candidate = Candidate(source) if source else None
        connection = Connection(stream, candidate)
        try:
            credits = CREDITS_PER_SLOT * settings.slots
            message = hello(settings.host, slots=settings.slots, credits=credits)
            message.offer, message.worker_id = settings.name, settings.worker_id
            message.adapter = settings.host.name
            message.is_secondary = source is not None
            welcome = await connection.handshake(message)
            if source and candidate:
                source.add(candidate, connection.send_heartbeat)
            self.node_id = welcome.node_id
            logger.info("%s: node %d accepted the tools of %s", self.target, welcome.node_id, settings.name)
            self._record_attempt(None)
            await self._transfer(connection, welcome, credits, candidate)
        finally:
            self.node_id = 0
            if source and candidate:
                source.remove(candidate)
            await connection.close()

    async def _transfer(
        self, connection: Connection, welcome: Welcome, credits: int, candidate: Candidate | None
    ) -> None:
        """Use one stream. Its calls end with it, because no other stream can answer them."""
        settings = self._settings
        dispatcher = Dispatcher(
            settings.host,
            settings.tools,
            Telemetry(),
            slots=settings.slots,
            credits=credits,
            shared_slots=settings.shared_slots,
            # No other process may have these tools, so stopping waits for their workflows.
            hands_over_workflows=False,
        )
        if candidate is not None:
            candidate.dispatcher = dispatcher
        draining = asyncio.create_task(self._drain_on_stop(dispatcher), name="drain")
        try:
            if not await transfer(
                connection, welcome, dispatcher, settings.instances, (self.target, settings.tls)
            ):
                logger.warning("%s: the stream to node %d broke", self.target, welcome.node_id)
        finally:
            draining.cancel()

    async def _drain_on_stop(self, dispatcher: Dispatcher) -> None:
        await self._stopping.wait()
        begin_drain(dispatcher)

    def _record_attempt(self, error: SnakepitError | None) -> None:
        self.error = error
        self.tried.set()


def new_worker_id() -> str:
    """An id that names this machine or pod, and this process."""
    return f"{socket.gethostname()[:64]}-{os.getpid()}-{uuid.uuid4().hex[:8]}"
