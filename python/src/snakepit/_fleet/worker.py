"""Keeps one stream to any node of the cluster, so that each slot counts once.

The platform supervises this process. So whenever it can't get all its slots back, it exits.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import hashlib
import itertools
import json
import os
import random
import sys
import threading
from collections.abc import Sequence
from typing import Final

from snakepit import telemetry as events
from snakepit._fleet import shutdown, signals
from snakepit._fleet.settings import describe_difference, pool_settings
from snakepit._local._project import Project
from snakepit._offers.grpc_stream import GrpcStream
from snakepit._offers.node_offer import (
    CREDITS_PER_SLOT,
    DELAY_MAX_S,
    DELAY_MIN_S,
    message_limit,
    new_worker_id,
)
from snakepit._proto.worker_v1_pb2 import Exit, Hello, Welcome
from snakepit._transport._channels import MESSAGE_BYTES_MAX, Tls
from snakepit._transport._status import is_untrusted
from snakepit._transport._wording import split_hint
from snakepit.errors import Refused, SnakepitError, Unavailable
from snakepit.worker import _host, _worker
from snakepit.worker._calls._callbacks import Callbacks
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._connection._connection import Connection, Observer, begin_drain
from snakepit.worker._connection._hello import hello
from snakepit.worker._execution._instances import Instances
from snakepit.worker._runner import Runner
from snakepit.worker._runtime import _failure, _life
from snakepit.worker._runtime._main_thread import MainThread
from snakepit.worker._runtime._output import logger
from snakepit.worker._runtime._settings import ToolSettings
from snakepit.worker._scheduling._dispatcher import Dispatcher

_POLL_INTERVAL_S: Final = 0.02
_CODE_DIGITS: Final = 12


class FleetWorker(Observer):
    """The connection side of the worker. All methods belong to the connection's loop."""

    def __init__(
        self,
        project: Project,
        settings: ToolSettings,
        host: _host.Host,
        main: MainThread,
        *,
        cluster: tuple[Sequence[str], Tls | None],
        is_ready: threading.Event,
    ) -> None:
        self.is_serving = False
        self._project = project
        self._settings = settings
        self._host = host
        self._main = main
        self._targets, self._tls = cluster
        self._is_ready = is_ready
        self._tools = _worker.new_tool_loop(settings, main)
        self._instances = Instances(host, self._tools, main)
        self._telemetry = Telemetry()
        self._loop: asyncio.AbstractEventLoop
        self._stopping = asyncio.Event()
        self._exit_code = _life.EXIT_DRAINED

    def _stop(self) -> None:
        """Drain, and then exit. A second signal exits at once."""
        if self._stopping.is_set():
            shutdown.abort("it got a second signal while it was draining")
        self._is_ready.clear()
        self._stopping.set()

    def _handle_signals(self) -> None:
        """For the main thread. This replaces any handlers of the adapter, which wouldn't drain."""

        def forward() -> None:
            try:
                self._loop.call_soon_threadsafe(self._stop)
            except RuntimeError:
                shutdown.abort("it got a signal while its exit handlers were running")

        signals.on_stop(forward)

    def on_exit(self, request: Exit) -> None:
        """Exit now, or after the drain that follows."""
        if request.immediately:
            shutdown.abort(request.reason)
        logger.warning("draining and then exiting, because %s", request.reason)
        self._is_ready.clear()
        self._exit_code = _life.EXIT_BROKEN

    async def run(self) -> int:
        """Initialise the adapter, and serve until a signal or a node ends this. Returns the exit code."""
        self._loop = asyncio.get_running_loop()
        events.send_to(self._telemetry)
        with _host.log_stacks():
            await self._instances.start()
            await self._instances.check_constructor()
        await asyncio.wrap_future(self._main.submit(self._handle_signals))
        self._loop.set_exception_handler(_worker.on_loop_error)
        gc.freeze()
        await self._serve(self._hello())
        shutdown.limit_cleanup()
        try:
            await self._instances.stop()
        except Exception as error:
            logger.error("cleanup: %s: %s", type(error).__name__, error)
        return self._exit_code

    async def _serve(self, message: Hello) -> None:
        """Try the endpoints in turn, in an order of its own, so that the workers spread over the nodes."""
        targets = itertools.cycle(random.SystemRandom().sample(self._targets, len(self._targets)))
        delay_s, problems = DELAY_MIN_S, set[str]()
        while not self._stopping.is_set() and self._exit_code == _life.EXIT_DRAINED:
            target = next(targets)
            try:
                await self._serve_once(target, message)
                delay_s = DELAY_MIN_S
                problems.clear()
            except (Unavailable, Refused) as error:
                if isinstance(error, Refused) or (is_untrusted(error) and not self._is_ready.is_set()):
                    _failure.report(_explained(error))
                    self._exit_code = _life.EXIT_WRONG
                    return
                if target not in problems:
                    logger.warning("cannot connect to %s, and will keep trying: %s", target, error)
                elif len(problems) == len(self._targets):
                    delay_s = min(DELAY_MAX_S, 2 * delay_s)
                problems.add(target)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), delay_s * random.uniform(0.5, 1.0))  # noqa: S311

    async def _serve_once(self, target: str, message: Hello) -> None:
        connection = Connection(GrpcStream(target, MESSAGE_BYTES_MAX, self._tls), self)
        try:
            welcome = await connection.handshake(message)
            logger.info("serving pool %s on node %d", self._project.name, welcome.node_id)
            if welcome.different_settings:
                logger.warning("%s", describe_difference(self._project, welcome.different_settings))
            if not self._stopping.is_set():
                self._is_ready.set()
            dispatcher = await self._transfer(target, connection, welcome)
        finally:
            await connection.close()
        # The next node would count the slots of cancelled calls as free, and could repeat their jobs here.
        deadline = self._loop.time() + welcome.cancel_grace_ms / 1000
        while not dispatcher.is_idle:
            if self._loop.time() >= deadline:
                shutdown.abort(
                    "a call that was lost with its stream did not end within the pool's cancel_grace_ms"
                )
            await asyncio.sleep(_POLL_INTERVAL_S)
        self.is_serving = False

    async def _transfer(self, target: str, connection: Connection, welcome: Welcome) -> Dispatcher:
        """Use one stream, and cancel its calls when it ends."""
        settings, bytes_max = self._settings, message_limit(welcome)
        dispatcher = Dispatcher(
            self._host,
            self._tools,
            self._telemetry,
            slots=settings.slots,
            credits=CREDITS_PER_SLOT * settings.slots,
            thread_sensitive=settings.thread_sensitive,
            concurrency=settings.concurrency,
            main=self._main,
        )
        outbox = dispatcher.outbox
        outbox.limit_messages(bytes_max)
        callbacks = Callbacks(target, bytes_max, self._tls, is_fleet=True)
        runner = Runner(self._instances, callbacks, outbox, self._tools, bytes_max, telemetry=self._telemetry)
        self.is_serving = True
        dispatcher.start(runner, chunk_credits=welcome.chunk_credits)
        draining = asyncio.create_task(self._drain_on_stop(welcome, dispatcher), name="drain")
        try:
            await connection.serve(welcome, dispatcher, outbox, self._telemetry)
        finally:
            draining.cancel()
            dispatcher.close()
            callbacks.close()
        return dispatcher

    async def _drain_on_stop(self, welcome: Welcome, dispatcher: Dispatcher) -> None:
        await self._stopping.wait()
        logger.info("draining: running calls and jobs have %g s to finish", welcome.drain_timeout_ms / 1000)
        begin_drain(welcome, dispatcher)
        await asyncio.sleep(welcome.drain_timeout_ms / 1000)
        shutdown.abort("calls are still running after the pool's drain_timeout_ms")

    def _hello(self) -> Hello:
        settings = self._settings
        message = hello(
            self._host,
            slots=settings.slots,
            credits=CREDITS_PER_SLOT * settings.slots,
            concurrency=settings.concurrency,
            thread_sensitive=settings.thread_sensitive,
        )
        message.pool, message.worker_id = self._project.name, new_worker_id()
        message.adapter = settings.adapter
        message.settings_json = json.dumps(pool_settings(self._project), default=str)
        message.code = _image_code(message.code, self._project)
        return message


def _image_code(adapter_code: str, project: Project) -> str:
    """The code identity. It covers the dependencies, because updating one can block or unblock a workflow."""
    packages: set[str] = set()
    for folder in sys.path:
        with contextlib.suppress(OSError):
            packages.update(name for name in os.listdir(folder) if name.endswith(".dist-info"))
    description = repr((adapter_code, sorted(packages), project.settings["typed_results"]))
    return hashlib.sha256(description.encode()).hexdigest()[:_CODE_DIGITS]


def _explained(error: SnakepitError) -> SnakepitError:
    if "the hello has no offer" in str(error):
        return Refused("the node is older than 0.9.0, and has no fleets", hint="upgrade the cluster")
    message, hint = split_hint(error.message)
    return Refused(message, hint=hint or "check the connection string in SNAKEPIT_ENDPOINTS")
