"""Offers the tools of one process to several nodes at the same time, in one event loop."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Final

from snakepit._offers import process_hooks
from snakepit._offers.job_source import JobSource
from snakepit._offers.node_offer import Offer, OfferSettings, logger, new_worker_id
from snakepit._transport._base_endpoints import NO_ENDPOINTS
from snakepit._transport._channels import Tls
from snakepit._transport._status import is_untrusted
from snakepit.errors import Invalid, Refused, SnakepitError, Unavailable
from snakepit.worker._connection._connection import NodeTooOld
from snakepit.worker._execution._instances import Instances
from snakepit.worker._host import Host
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._shared_slots import SharedSlots

# Time for closing the streams after the calls have ended.
_GOODBYE_S: Final = 3.0
SLOTS_MAX: Final = 1024
# A new service waits this long for the end of the one that it replaces.
_REPLACED_S: Final = 1.0

# The services that run in this process. Rerunning a notebook cell loses the reference to its service, which
# would keep serving old code unless the new one replaced it.
_RUNNING: Final[list[Offers]] = []
_RUNNING_LOCK: Final = threading.Lock()


class Offers:
    """One stream to each node. All methods belong to one loop."""

    def __init__(
        self, host: Host, targets: Sequence[str], tls: Tls | None, *, name: str, slots: int, principal: str
    ) -> None:
        if not targets:
            raise Invalid("no endpoints", hint=NO_ENDPOINTS)
        if not name:
            raise Invalid("the tools have no name", hint="pass name=, which works like a pool name")
        if not 1 <= slots <= SLOTS_MAX:
            raise Invalid(f"slots is {slots}; it must be an integer from 1 to {SLOTS_MAX}")
        self._tools = ToolLoop(slots=slots)
        self._targets = tuple(dict.fromkeys(targets))
        shared_slots = SharedSlots(slots)
        self._settings = OfferSettings(
            name=name,
            worker_id=new_worker_id(),
            host=host,
            instances=Instances(host, self._tools),
            slots=slots,
            principal=principal,
            tls=tls,
            shared_slots=shared_slots,
            tools=self._tools,
            job_source=JobSource(shared_slots) if len(self._targets) > 1 else None,
        )
        self._offers: list[Offer] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._is_installed = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._on_replaced: Callable[[], object] = lambda: None

    @property
    def nodes(self) -> list[int]:
        """The nodes that can call the tools now."""
        return sorted({offer.node_id for offer in self._offers if offer.node_id})

    async def start(self, timeout_s: float) -> None:
        """Connect to all nodes. Returns after each was tried and at least one accepted the tools.

        Then replaces the earlier service of this process that has the same name, if there is one. Raises
        Refused if a node refuses the tools, and Unavailable if no node answers in time or if one has another
        key.
        """
        process_hooks.install()
        self._is_installed = True
        try:
            await self._settings.instances.start()
        except BaseException:
            await self.stop(0.0)
            raise
        self._loop = loop = asyncio.get_running_loop()
        for target in self._targets:
            offer = Offer(target, self._settings)
            self._offers.append(offer)
            self._tasks.append(loop.create_task(offer.run(), name=f"offer {target}"))
        try:
            await self._wait_until_accepted(loop.time() + timeout_s, timeout_s)
        except SnakepitError:
            await self.stop(0.0)
            raise
        if replaced := [asyncio.wrap_future(ended) for ended in self._replace_earlier()]:
            logger.info("replaced the earlier service %s of this process", self._settings.name)
            # Without running calls, nodes stop using the earlier service at once.
            await asyncio.wait(replaced, timeout=_REPLACED_S)

    def when_replaced(self, stop: Callable[[], object]) -> None:
        """Set what to call on the loop when this service was replaced and its last call has ended."""
        self._on_replaced = stop

    def _replace_earlier(self) -> list[Future[None]]:
        """Register this service, and withdraw those with the same name that share a node with it.

        Each future completes when the last call of such a service has finished.
        """
        with _RUNNING_LOCK:
            namesakes = (other for other in _RUNNING if other._settings.name == self._settings.name)
            earlier = [other for other in namesakes if not set(other._targets).isdisjoint(self._targets)]
            _RUNNING[:] = [other for other in _RUNNING if other not in earlier]
            _RUNNING.append(self)
        return [future for other in earlier if (future := other.withdraw()) is not None]

    def withdraw(self) -> Future[None] | None:
        """Accept no more calls, and stop after the last one. Can be called from any thread."""
        if self._loop is None or self._loop.is_closed():
            return None
        return asyncio.run_coroutine_threadsafe(self._withdraw(), self._loop)

    async def _withdraw(self) -> None:
        for offer in self._offers:
            offer.stop()
        if self._tasks:
            await asyncio.wait(self._tasks)
        self._on_replaced()

    async def _wait_until_accepted(self, deadline: float, timeout_s: float) -> None:
        """Wait until each node was tried and one accepted the tools.

        Errors are read again in each round, because an attempt can fail before the node has sent its refusal.
        """
        loop = asyncio.get_running_loop()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                for offer in self._offers:
                    await offer.tried.wait()
        while True:
            errors = [offer.error for offer in self._offers if offer.error is not None]
            refused = next((error for error in errors if isinstance(error, Refused)), None)
            if refused is not None:
                raise refused
            if self.nodes:
                return
            # Another attempt would find the same certificate.
            untrusted = next((error for error in errors if is_untrusted(error)), None)
            if untrusted is not None:
                raise untrusted
            # The log says why it waits.
            if loop.time() >= deadline and not any(isinstance(it, NodeTooOld) for it in errors):
                reason = str(errors[0]) if errors else "no answer"
                raise Unavailable(f"no node accepted the tools within {timeout_s:g} s: {reason}")
            await asyncio.sleep(0.02)

    async def stop(self, timeout_s: float) -> None:
        """Withdraw the tools. Running calls have `timeout_s` seconds to end; then they are cancelled."""
        with _RUNNING_LOCK:
            _RUNNING[:] = [other for other in _RUNNING if other is not self]
        for offer in self._offers:
            offer.stop()
        if self._tasks:
            _, unfinished = await asyncio.wait(
                self._tasks, timeout=timeout_s + _GOODBYE_S if timeout_s else 0.01
            )
            for task in unfinished:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks.clear()
        try:
            await self._settings.instances.stop()
        except Exception as error:
            logger.error("cleanup: %s", error)
        self._tools.close()
        if self._is_installed:
            self._is_installed = False
            process_hooks.uninstall()
