"""A streaming call that waits for a lookup, because the result decides which transport sends it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

from snakepit._transport._http2.failure import cancelled, too_late
from snakepit._transport._methods import Headers


class DeferredCall:
    """Has the methods of grpcio's call that `AsyncStream` uses. The wait counts towards `timeout`."""

    def __init__(
        self,
        lookup: asyncio.Task[None],
        choose: Callable[[], Callable[..., Any]],
        request: Any,
        timeout: float | None,
        metadata: Headers,
    ) -> None:
        self._lookup = lookup
        self._deadline = None if timeout is None else time.monotonic() + timeout
        self._choose = choose
        self._request = request
        self._metadata = metadata
        self._call: Any = None
        self._is_cancelled = False

    async def read(self) -> Any:
        """The next response, or grpcio's EOF. The first read sends the request."""
        if self._call is None:
            # Cancelling this wait doesn't cancel the lookup, which other calls share.
            done, _ = await asyncio.wait([self._lookup], timeout=self._remaining_s())
            if self._is_cancelled:
                raise cancelled()
            if not done:
                raise too_late()
        # Another reader may have sent it during the wait.
        if self._call is None:
            self._call = self._choose()(self._request, timeout=self._remaining_s(), metadata=self._metadata)
        return await self._call.read()

    async def initial_metadata(self) -> Any:
        """The headers of the response. Call it after a read."""
        return await self._call.initial_metadata()

    def cancel(self) -> None:
        """End the call. If it hasn't been sent, it never will be."""
        self._is_cancelled = True
        if self._call is not None:
            self._call.cancel()

    def _remaining_s(self) -> float | None:
        return None if self._deadline is None else max(0.0, self._deadline - time.monotonic())
