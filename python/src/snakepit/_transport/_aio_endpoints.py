"""Sends requests to a cluster with retries and failover, for asyncio. `Attempts` is the retry policy."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

import grpc

from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._transport import _attempts, _methods, _status
from snakepit._transport._absence import absence_of
from snakepit._transport._aio_connections import AsyncConnections
from snakepit._transport._attempts import Attempts
from snakepit._transport._methods import A, Metadata, Method, Q
from snakepit._transport._nodes import ASK_TIMEOUT_S
from snakepit.errors import SnakepitError


class AsyncEndpoints(AsyncConnections):
    """The `AsyncTransport` of clients and workers: adds retries to the single attempts of its base class."""

    async def unary(
        self,
        method: Method[Q, A],
        request: Q,
        *,
        timeout_s: float | None = None,
        metadata: Metadata = (),
        request_id: str = "",
        more_time_s: Callable[[], float] | None = None,
    ) -> A:
        """Retry a request until a node responds or `timeout_s` expires. None selects the default timeout.

        Raises the last error, preferring a node's to a failure to connect. `maybe_done` covers all attempts.
        """
        headers = self._headers(method, request, metadata, request_id)
        may_wait = self._has_answered or timeout_s is not None or self._timeout_s is not None
        attempts = Attempts(
            self._targets,
            self._begin(),
            _attempts.budget_s(method, timeout_s, self._timeout_s),
            deduplicated=method.deduplicated,
            repeatable=method.repeatable,
            runs_tool=method.runs_tool,
            waits=method.waits,
            is_bound=not self._is_of_client,
            final_reasons=method.final_reasons,
            absence=absence_of(self._targets, may_wait=may_wait, is_named=self._is_named),
            add_targets=self._nodes.add_named,
            more_time_s=more_time_s,
            request=request,
        )
        while True:
            try:
                response = await self._send(
                    attempts.target,
                    method,
                    request,
                    attempts.timeout_s(),
                    attempts.metadata(headers),
                    last_deadline=attempts.deadline,
                    is_patient=attempts.is_patient,
                )
            except grpc.RpcError as error:
                await asyncio.sleep(attempts.delay_after(error))
            else:
                self._has_answered = True
                self._nodes.mark_alive(attempts.target)
                if not self._spread:
                    self._first = attempts.index
                if self._nodes.should_ask(is_failover=attempts.is_failover):
                    await self._discover_nodes(attempts.target)
                return response

    async def unary_all(
        self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None
    ) -> list[A | SnakepitError]:
        """Send a request to every node once. Returns their responses or errors, in the order of the nodes."""
        headers = _attempts.request_headers(method, self._metadata)
        responses: list[A | SnakepitError] = []
        for target in self._nodes.configured:
            try:
                responses.append(
                    await self._send(target, method, request, self.budget_s(method, timeout_s), headers)
                )
            except grpc.RpcError as error:
                responses.append(_status.from_rpc_error(error))
        return responses

    async def _discover_nodes(self, target: str) -> None:
        """Ask a node for the addresses of the others."""
        headers = _attempts.request_headers(_methods.STATUS, self._metadata)
        # Errors don't matter yet, because the addresses are only needed for a failover.
        with contextlib.suppress(grpc.RpcError):
            status = await self._send(
                target, _methods.STATUS, cluster.StatusRequest(), ASK_TIMEOUT_S, headers
            )
            self._nodes.learn(status)
