"""Connects to any node of the cluster, and to another one when that node sends no more work."""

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

from snakepit._fleet import shutdown, signals
from snakepit._fleet.settings import describe_difference, pool_settings
from snakepit._fleet.streams import Stream, Streams
from snakepit._local._project import Project
from snakepit._offers import process_hooks
from snakepit._offers.node_offer import CREDITS_PER_SLOT, DELAY_MAX_S, DELAY_MIN_S, new_worker_id
from snakepit._proto.worker_v1_pb2 import Hello
from snakepit._transport._channels import Tls
from snakepit._transport._status import is_untrusted
from snakepit._transport._wording import split_hint
from snakepit.errors import Refused, SnakepitError, Unavailable
from snakepit.worker import _host, _worker
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._connection._connection import NodeTooOld
from snakepit.worker._connection._hello import hello
from snakepit.worker._execution._instances import Instances
from snakepit.worker._runtime import _code, _failure, _life
from snakepit.worker._runtime._main_thread import MainThread
from snakepit.worker._runtime._output import logger
from snakepit.worker._runtime._settings import ToolSettings
from snakepit.worker._scheduling._dispatcher import Dispatcher
from snakepit.worker._scheduling._shared_thread import SharedThread

_CODE_DIGITS: Final = 12


class FleetWorker:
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
        self._sync_thread = SharedThread()
        self._streams = Streams(settings.slots, on_leave=is_ready.clear)
        self._loop: asyncio.AbstractEventLoop

    def _stop(self) -> None:
        """Drain, and then exit. A second signal exits at once."""
        if self._streams.stopping.is_set():
            shutdown.abort("it got a second signal while it was draining")
        self._streams.stopping.set()
        self._streams.leave(_life.EXIT_DRAINED)

    def _handle_signals(self) -> None:
        """For the main thread. This replaces any handlers of the adapter, which wouldn't drain."""

        def forward() -> None:
            try:
                self._loop.call_soon_threadsafe(self._stop)
            except RuntimeError:
                shutdown.abort("it got a signal while its exit handlers were running")

        signals.on_stop(forward)

    async def run(self) -> int:
        """Initialise the adapter, and serve until a signal or a node ends this. Returns the exit code."""
        self._loop = asyncio.get_running_loop()
        process_hooks.route_telemetry()
        with _host.log_stacks():
            await self._instances.start()
            await self._instances.check_constructor()
        await asyncio.wrap_future(self._main.submit(self._handle_signals))
        self._loop.set_exception_handler(_worker.on_loop_error)
        gc.freeze()
        await self._serve(self._hello())
        await self._streams.wait_for_end()
        self.is_serving = False
        shutdown.limit_cleanup()
        try:
            await self._instances.stop()
        except Exception as error:
            logger.error("cleanup: %s: %s", type(error).__name__, error)
        return self._streams.exit_code

    async def _serve(self, message: Hello) -> None:
        """Try the endpoints in turn, in an order of its own, so that the workers spread over the nodes."""
        targets = itertools.cycle(random.SystemRandom().sample(self._targets, len(self._targets)))
        # The targets whose failure is logged, and whether the log says that their node is too old.
        delay_s, problems = DELAY_MIN_S, dict[str, bool]()
        while await self._streams.wait_for_room():
            target = next(targets)
            try:
                await self._connect(target, message)
                delay_s = DELAY_MIN_S
                problems.clear()
                await self._streams.wait_for_room()
            except (Unavailable, Refused) as error:
                if isinstance(error, Refused) or (is_untrusted(error) and not self._is_ready.is_set()):
                    _failure.report(_explained(error))
                    self._streams.leave(_life.EXIT_WRONG)
                    return
                is_old = isinstance(error, NodeTooOld)
                if target not in problems or (is_old and not problems[target]):
                    logger.warning("cannot connect to %s, and will keep trying: %s", target, error)
                elif len(problems) == len(self._targets):
                    delay_s = min(DELAY_MAX_S, 2 * delay_s)
                problems[target] = is_old or problems.get(target, False)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._streams.leaving.wait(), delay_s * random.uniform(0.5, 1.0))  # noqa: S311

    async def _connect(self, target: str, message: Hello) -> None:
        stream = Stream(target, self._tls, self._streams)
        message.slots = self._streams.free_slots
        try:
            welcome = await stream.connection.handshake(message)
        except BaseException:
            await stream.connection.close()
            raise
        logger.info("serving pool %s on node %d", self._project.name, welcome.node_id)
        if welcome.different_settings:
            logger.warning("%s", describe_difference(self._project, welcome.different_settings))
        if not self._streams.leaving.is_set():
            self._is_ready.set()
        settings = self._settings
        dispatcher = Dispatcher(
            self._host,
            self._tools,
            Telemetry(),
            slots=settings.slots,
            credits=message.credits,
            thread_sensitive=settings.thread_sensitive,
            concurrency=settings.concurrency,
            main=self._main,
            on_draining=self._streams.update,
            sync_thread=self._sync_thread,
        )
        self.is_serving = True
        stream.start(message, welcome, dispatcher, self._instances)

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
    # The adapter's own identity lacks these if the project is installed, or if `cwd` has the adapter.
    sources = [sorted(_code.read_sources(str(folder)).items()) for folder in (project.dir, project.src)]
    description = repr((adapter_code, sources, sorted(packages), project.settings["typed_results"]))
    return hashlib.sha256(description.encode()).hexdigest()[:_CODE_DIGITS]


def _explained(error: SnakepitError) -> SnakepitError:
    message, hint = split_hint(error.message)
    return Refused(message, hint=hint or "check the connection string in SNAKEPIT_ENDPOINTS")
