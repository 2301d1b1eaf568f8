"""The errors of this transport. They look like those of grpcio, so `_status` converts both."""

from __future__ import annotations

import grpc

from snakepit._transport import _status
from snakepit._transport._methods import Metadata


class Failure(grpc.RpcError):
    """A call that has not succeeded."""

    def __init__(self, code: grpc.StatusCode, text: str, trailers: Metadata = ()) -> None:
        super().__init__(code, text, trailers)
        self._code = code
        self._text = text
        self._trailers = trailers

    def __str__(self) -> str:
        return f"{self._code.name}: {self._text}"

    def code(self) -> grpc.StatusCode:
        """The status code."""
        return self._code

    def details(self) -> str:
        """The text of the status."""
        return self._text

    def trailing_metadata(self) -> Metadata:  # type: ignore[override]
        """The trailers of the response."""
        return self._trailers


class NotBegun(Failure):
    """Nothing of the request was sent, or the peer has declared that it ignores the request."""

    def __init__(self, text: str) -> None:
        super().__init__(grpc.StatusCode.UNAVAILABLE, text, ((_status.DONE, "no"),))


def too_late() -> Failure:
    """The time limit has passed."""
    return Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")


def cancelled() -> Failure:
    """The error of a read after its stream was cancelled."""
    return Failure(grpc.StatusCode.CANCELLED, "the request was cancelled")


def closed() -> Failure:
    """The program has closed the client during the call."""
    return Failure(grpc.StatusCode.CANCELLED, "the client was closed")
