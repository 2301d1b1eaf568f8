"""Offers tools of this process to the cluster. No node started the process."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import signal
import threading
from collections.abc import Coroutine, Iterator, Sequence
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from snakepit import _threads
from snakepit._client._traces import short_trace
from snakepit._transport._targets import find_cluster
from snakepit.errors import Refused

if TYPE_CHECKING:
    from snakepit._offers.offers import Offers
    from snakepit._offers.source import Source

T = TypeVar("T")
START_TIMEOUT_S: Final = 10.0
STOP_TIMEOUT_S: Final = 10.0


class Service:
    """An external worker that serves tools from a background thread until `stop` or the block exits."""

    def __init__(self, offers: Offers, name: str, timeout_s: float) -> None:
        self.name = name
        self._offers = offers
        self._stopped = threading.Event()
        self._stopping = threading.Lock()
        self._loop = asyncio.new_event_loop()
        # gRPC's event queue reports harmless errors if several loops share it.
        self._loop.set_exception_handler(lambda _loop, _context: None)
        self._thread = _threads.start("serve", self._run)
        # Only another thread can end the loop and wait for it.
        offers.when_replaced(lambda: _threads.start("stop", self.stop))
        try:
            self._do(offers.start(timeout_s))
        except BaseException:
            self._end()
            raise

    @property
    def nodes(self) -> list[int]:
        """The ids of the nodes that can currently call the tools."""
        return self._offers.nodes

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Stop serving, giving running calls `timeout_s` seconds to finish. Safe to call again."""
        with self._stopping:
            if self._stopped.is_set():
                return
            try:
                self._do(self._offers.stop(timeout_s))
            finally:
                self._end()

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until another thread or a signal handler stops the service. Returns False on a timeout."""
        return self._stopped.wait(timeout_s)

    def serve_forever(self, stop_timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Serve until SIGINT or SIGTERM, then stop. Must be called from the main thread.

        This call installs the signal handlers. An earlier signal has its usual effect.
        """
        with stop_signals() as signals:
            serve_until(self, signals, stop_timeout_s)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        with contextlib.closing(self._loop):
            while True:
                # If a lifecycle hook exits, the loop must still deliver that exception to the caller.
                with contextlib.suppress(SystemExit, KeyboardInterrupt):
                    self._loop.run_forever()
                    return

    def _do(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def _end(self) -> None:
        self._stopped.set()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()


class AsyncService:
    """A `Service` that runs on the current event loop. Use `async with`, or call `start` and `stop`."""

    def __init__(self, offers: Offers, name: str, timeout_s: float) -> None:
        self.name = name
        self._offers = offers
        self._timeout_s = timeout_s
        self._stopped = asyncio.Event()
        self._started = False
        self._stop_task: asyncio.Task[None] | None = None

    @property
    def nodes(self) -> list[int]:
        """The ids of the nodes that can currently call the tools."""
        return self._offers.nodes

    async def start(self) -> None:
        """Start serving. Raises Refused if a node rejects the tools, Unavailable if no node responds."""
        if self._started:
            raise Refused("this service has already been started", hint="create a new service")
        self._started = True
        self._offers.when_replaced(self._stop_later)
        try:
            await self._offers.start(self._timeout_s)
        except BaseException:
            self._stopped.set()
            raise

    def _stop_later(self) -> None:
        self._stop_task = asyncio.create_task(self.stop())

    async def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Stop serving, giving running calls `timeout_s` seconds to finish. Safe to call again."""
        if self._started and not self._stopped.is_set():
            self._stopped.set()
            await self._offers.stop(timeout_s)

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until another task stops the service. Returns False on a timeout."""
        try:
            return await asyncio.wait_for(self._stopped.wait(), timeout_s)
        except TimeoutError:
            return False

    async def serve_forever(self, stop_timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Serve until SIGINT or SIGTERM, then stop. Must run on the main thread's event loop."""
        loop = asyncio.get_running_loop()
        stop_requested = asyncio.Event()
        numbers = (signal.SIGINT, signal.SIGTERM)
        for number in numbers:
            loop.add_signal_handler(number, stop_requested.set)
        waits = [asyncio.create_task(stop_requested.wait()), asyncio.create_task(self._stopped.wait())]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            await self.stop(stop_timeout_s)
        finally:
            for wait in waits:
                wait.cancel()
            for number in numbers:
                loop.remove_signal_handler(number)

    async def __aenter__(self) -> Self:
        if not self._started:
            await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


@short_trace
def serve(
    tools: Source,
    endpoints: str | Sequence[str] = "",
    *,
    name: str,
    slots: int = 1,
    typed_results: bool = True,
    principal: str = "",
    timeout_s: float = START_TIMEOUT_S,
) -> Service:
    """Serve tools from this process as an external worker, which the cluster calls an offer.

    - `tools`: an import path such as `pkg.mod` or `pkg.mod.Class`, a module, a class, or a list of functions,
      with or without the `tool` decorator.
    - `endpoints`: the nodes to connect to, with the same forms and defaults as in `connect`.
    - `name`: works like a pool name.
    - `slots`: the maximum number of concurrent calls, across all nodes.
    - `typed_results`: check and serialize each result by its return annotation, like the pool setting.

    The service opens a stream to each endpoint. Those nodes call the tools directly, and other nodes forward
    their calls through them. If a stream breaks, its calls are cancelled and it reconnects with backoff,
    without affecting the other streams. Jobs come from one of these nodes at a time.

    A new service replaces any service in this process that has the same `name` and shares an endpoint, so you
    can rerun a notebook cell. Running calls continue.

    Returns once every node has been tried and at least one has accepted the tools. Raises Invalid if there
    are no tools, and Refused if a node rejects them. Raises Unavailable if no node responds within
    `timeout_s`, or if a node's key doesn't match the connection string. If the nodes are too old for the
    tools' workflows, it logs that and waits for their upgrade.
    """
    offers = _offers(tools, endpoints, name=name, slots=slots, typed=typed_results, principal=principal)
    return Service(offers, name, timeout_s)


@short_trace
def serve_async(
    tools: Source,
    endpoints: str | Sequence[str] = "",
    *,
    name: str,
    slots: int = 1,
    typed_results: bool = True,
    principal: str = "",
    timeout_s: float = START_TIMEOUT_S,
) -> AsyncService:
    """The asyncio version of `serve`. The tools are served inside an `async with` block."""
    offers = _offers(tools, endpoints, name=name, slots=slots, typed=typed_results, principal=principal)
    return AsyncService(offers, name, timeout_s)


def _offers(
    tools: Source, endpoints: str | Sequence[str], *, name: str, slots: int, typed: bool, principal: str
) -> Offers:
    from snakepit._offers.offers import Offers
    from snakepit._offers.source import create_host

    host = create_host(tools, slots=slots, typed_results=typed)
    targets, tls = find_cluster(endpoints)
    return Offers(host, targets, tls, name=name, slots=slots, principal=principal)


def serve_until(
    service: Service, signals: queue.SimpleQueue[int], stop_timeout_s: float = STOP_TIMEOUT_S
) -> None:
    """Serve until a signal of `stop_signals` has arrived, then stop."""
    while not service.wait(0):
        with contextlib.suppress(queue.Empty):
            signals.get(timeout=0.5)
            break
    service.stop(stop_timeout_s)


@contextlib.contextmanager
def stop_signals() -> Iterator[queue.SimpleQueue[int]]:
    """Queue the first SIGINT or SIGTERM. A second signal has its previous effect."""
    # A handler that sets a `threading.Event` deadlocks if it interrupts the `wait` of that event.
    signals: queue.SimpleQueue[int] = queue.SimpleQueue()
    previous_handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def restore() -> None:
        for number, handler in previous_handlers.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def handle(number: int, _frame: FrameType | None) -> None:
        signals.put(number)
        restore()

    for number in previous_handlers:
        signal.signal(number, handle)
    try:
        yield signals
    finally:
        restore()
