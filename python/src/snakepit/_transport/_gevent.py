"""Lets grpcio cooperate with gevent. By default it blocks the only thread, and so all greenlets."""

from __future__ import annotations

import functools
import importlib
import sys
from typing import Any


def prepare_grpcio() -> bool:
    """Whether gevent has replaced threads. Call this before a blocking channel of grpcio is opened."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return False
    _let_grpcio_yield()
    return True


@functools.cache
def _let_grpcio_yield() -> None:
    importlib.import_module("grpc.experimental.gevent").init_gevent()


def with_call(stub: Any, request: Any, **options: Any) -> tuple[Any, Any]:
    """As `stub.with_call`, which would occupy one of gevent's ten real threads. All futures share one."""
    call = stub.future(request, **options)
    try:
        return call.result(), call
    finally:
        # The greenlet may have been killed.
        call.cancel()
