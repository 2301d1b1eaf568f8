"""Runs a worker, from the import of its adapter to the goodbye."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from snakepit import _threads
from snakepit import telemetry as events
from snakepit._proto.worker_v1_pb2 import Hello, Welcome
from snakepit.errors import Refused, Unavailable
from snakepit.worker import _host
from snakepit.worker._calls._callbacks import Callbacks
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._connection._connection import WELCOME_TIMEOUT_S, Connection
from snakepit.worker._connection._hello import gil_warning, hello
from snakepit.worker._execution import _children
from snakepit.worker._execution._instances import Instances
from snakepit.worker._runner import Runner
from snakepit.worker._runtime import _failure, _life
from snakepit.worker._runtime._main_thread import MainThread, restore_current_loop
from snakepit.worker._runtime._output import logger
from snakepit.worker._runtime._settings import Settings, ToolSettings
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._dispatcher import Dispatcher
from snakepit.worker._wire._frames import FrameStream
from snakepit.worker._wire._outbox import Outbox

RETRY_INTERVAL_S: Final = 0.1
# Room for data around the largest allowed message.
_EXTRA_BYTES: Final = 64 * 1024


def run(settings: Settings) -> int:
    """Load the adapter, connect to the node and serve until drained. Returns the exit code.

    The adapter is imported on this thread, the process's main thread. With one slot, it also runs here. The
    connection has an event loop on its own thread. Raises the adapter's exceptions from loading.
    """
    host, main = load(settings)
    return serve(Worker(settings, host, main), main)


class Serving(Protocol):
    """The connection side of a worker."""

    is_serving: bool

    async def run(self) -> int:
        """Serve, and return the exit code."""


def load(settings: ToolSettings) -> tuple[_host.Host, MainThread]:
    """Import the adapter. This must be the main thread."""
    restore_current_loop()
    host = _host.load(
        settings.adapter,
        instance=settings.instance,
        slots=settings.slots,
        concurrency=settings.concurrency,
        typed_results=settings.typed_results,
    )
    runs_loop = settings.concurrency == "asyncio" or (settings.slots == 1 and host.is_async)
    main = MainThread(runs_loop=runs_loop, slots=settings.slots)
    _children.watch()
    return host, main


def serve(worker: Serving, main: MainThread) -> int:
    """Run the connection on its own thread, and lend the main thread to the tools. Returns the exit code."""
    _threads.start("connection", _connect, worker, main)
    return main.run()


def new_tool_loop(settings: ToolSettings, main: MainThread) -> ToolLoop:
    """The loop of async tools, which uses the main thread unless calls run on several threads."""
    one_slot = settings.slots == 1
    loop_thread = main if one_slot or settings.concurrency == "asyncio" else None
    return ToolLoop(loop_thread, slots=settings.slots, is_exclusive=one_slot)


def _connect(worker: Serving, main: MainThread) -> None:
    """Run the connection's thread."""
    try:
        code = _run(worker.run())
    except BaseException as error:
        if worker.is_serving:
            # The main thread may be running calls, and would never see the exit code.
            raise
        _failure.report(error)
        code = _life.EXIT_WRONG
    main.end(code)


def _run(work: Coroutine[Any, Any, int]) -> int:
    # Run outside the exception handler, so that exceptions of the worker do not include the ImportError.
    try:
        import uvloop

        run: Callable[[Coroutine[Any, Any, int]], int] = uvloop.run
    except ImportError:
        run = asyncio.run
    return run(work)


class Worker:
    """The connection side of a worker. All methods belong to the connection's loop."""

    def __init__(self, settings: Settings, host: _host.Host, main: MainThread) -> None:
        self._settings = settings
        self._host = host
        self._main = main
        self._dispatcher: Dispatcher
        self._outbox: Outbox
        self._instances: Instances
        self._runner: Runner
        self._telemetry = Telemetry()
        self.is_serving = False

    async def run(self) -> int:
        """Initialise the adapter, connect to the node and serve until drained. Returns the exit code."""
        await self._prepare()
        asyncio.get_running_loop().set_exception_handler(on_loop_error)
        # Loaded objects stay in memory, so the garbage collector need not check them again.
        gc.freeze()

        connection = self._new_connection()
        try:
            timeout_s = None if self._settings.standby else WELCOME_TIMEOUT_S
            welcome = await connection.handshake(self._hello(), timeout_s=timeout_s)
        except (Unavailable, Refused) as error:
            logger.error("%s", error)
            return _life.EXIT_BROKEN
        self._apply_limits(welcome)
        self.is_serving = True
        self._dispatcher.start(self._runner, chunk_credits=welcome.chunk_credits)
        if self._settings.slots > 1 and (warning := gil_warning()):
            logger.warning("%s", warning)
        logger.info("serving %s for node %d", self._settings.adapter, welcome.node_id)

        start = time.monotonic()
        while not await connection.serve(welcome, self._dispatcher, self._outbox, self._telemetry):
            reconnected = await self._reconnect(connection, time.monotonic() - start)
            if reconnected is None:
                _life.exit_now(_life.EXIT_BROKEN)
            connection, welcome = reconnected
            start = time.monotonic()
        # The main thread is now free for the adapter's cleanup.
        self._dispatcher.close()
        self.is_serving = False
        try:
            await self._instances.stop()
        except Exception as error:
            logger.error("cleanup: %s: %s", type(error).__name__, error)
        return _life.EXIT_DRAINED

    async def _prepare(self) -> None:
        settings = self._settings
        tools = new_tool_loop(settings, self._main)
        self._instances = Instances(self._host, tools, self._main)
        self._dispatcher = Dispatcher(
            self._host,
            tools,
            self._telemetry,
            slots=settings.slots,
            credits=settings.credits,
            thread_sensitive=settings.thread_sensitive,
            concurrency=settings.concurrency,
            main=self._main,
            inline_calls=settings.inline_calls,
            on_overdue=_exit_overdue,
        )
        self._outbox = self._dispatcher.outbox
        events.send_to(self._telemetry)
        callbacks = Callbacks(settings.target, settings.message_bytes_max)
        self._runner = Runner(
            self._instances,
            callbacks,
            self._outbox,
            tools,
            settings.message_bytes_max,
            appends=self._dispatcher.appends,
            telemetry=self._telemetry,
        )
        # Loading a model can take minutes, or hang.
        with _host.log_stacks():
            await self._instances.start()
            # Only while other workers serve: otherwise a passing failure would leave the pool empty.
            if settings.standby or settings.replaces:
                await self._instances.check_constructor()

    async def _reconnect(self, broken: Connection, lasted_s: float) -> tuple[Connection, Welcome] | None:
        """A new connection and its welcome message; None after `reconnect_ms`, or if the node refuses.

        Tries immediately and then every 100 ms. A stream that ended within the first 100 ms counts as an
        attempt.
        """
        broken_streams = self._outbox.restart()
        if broken_streams:
            logger.warning("%d streams were cancelled, because chunks may be lost", len(broken_streams))
        self._dispatcher.discard(broken_streams)
        await broken.close()
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._settings.reconnect_ms / 1000
        if self._settings.reconnect_ms and lasted_s < RETRY_INTERVAL_S:
            await asyncio.sleep(RETRY_INTERVAL_S)
        while (remaining_s := deadline - clock()) > 0:
            start = clock()
            connection = self._new_connection()
            try:
                welcome = await connection.handshake(
                    self._reconnect_hello(), timeout_s=min(remaining_s, WELCOME_TIMEOUT_S)
                )
            except (Unavailable, Refused) as error:
                await connection.close()
                if isinstance(error, Refused):
                    logger.error("%s", error)
                    return None
                logger.debug("%s", error)
            else:
                self._apply_limits(welcome)
                logger.info("the node accepted this worker again")
                return connection, welcome
            await asyncio.sleep(max(0.0, min(start + RETRY_INTERVAL_S, deadline) - clock()))
        if self._settings.reconnect_ms:
            logger.error(
                "the node did not accept this worker again within %d ms", self._settings.reconnect_ms
            )
        return None

    def _new_connection(self) -> Connection:
        return Connection(FrameStream(self._settings.frames, self._settings.message_bytes_max + _EXTRA_BYTES))

    def _hello(self) -> Hello:
        settings = self._settings
        message = hello(
            self._host,
            slots=settings.slots,
            credits=settings.credits,
            concurrency=settings.concurrency,
            thread_sensitive=settings.thread_sensitive,
        )
        message.worker_id, message.token = settings.worker_id, settings.token
        message.adapter = settings.adapter
        return message

    def _reconnect_hello(self) -> Hello:
        """The message for a node that knows this worker, with the calls that are not answered yet."""
        unsent = self._outbox.unsent()
        running = [n for n in self._dispatcher.unanswered() if self._outbox.will_send_result(n)]
        message = self._hello()
        message.again = True
        message.held.extend(sorted({*unsent, *running}))
        return message

    def _apply_limits(self, welcome: Welcome) -> None:
        """Apply the node's limits if they are lower than ours."""
        bytes_max = self._settings.message_bytes_max
        if 0 < welcome.message_bytes_max < bytes_max:
            bytes_max = welcome.message_bytes_max
        self._runner.limit_messages(bytes_max)
        self._outbox.limit_messages(bytes_max)


def on_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Only the runtime uses the connection's loop, so a failed callback may have lost a call."""
    error = context.get("exception")
    if "handle" in context and error is not None:
        _threads.fail(error)
    loop.default_exception_handler(context)


def _exit_overdue() -> None:
    logger.error("calls are still running at the drain deadline; they will be killed when this process exits")
    _life.exit_now(_life.EXIT_BROKEN)
