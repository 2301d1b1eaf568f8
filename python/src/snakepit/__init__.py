"""Snakepit: Python tools and sessions that survive the failure of a node.

Write tools with `tool`, or as a class with `Adapter`. A node runs them in worker processes (`python -m
snakepit.worker`). A parameter ``session: Session`` gives a tool the caller's session. With ``session:
Transaction``, all its changes are written together when it returns. Call tools and use sessions through any
node of the cluster with `connect`, or with `connect_async` for asyncio. Errors are in `snakepit.errors`,
telemetry events in `snakepit.telemetry`.
"""

from snakepit import _hidden_modules
from snakepit._version import __version__ as __version__

try:
    import importlib
    from typing import TYPE_CHECKING, Any

    from snakepit import errors
except (ImportError, AttributeError) as error:
    _hidden_modules.raise_explained(error)
    raise

if TYPE_CHECKING:
    from snakepit._client._aio_client import AsyncClient, connect_async
    from snakepit._client._aio_session import AsyncSession
    from snakepit._client._client import Client, connect
    from snakepit._client._ops.batches import Versions
    from snakepit._client._ops.catalog import ToolInfo
    from snakepit._client._ops.log import LogEvent
    from snakepit._client._ops.pools import Pool, WorkerInfo
    from snakepit._client._ops.programs import Program
    from snakepit._client._ops.sessions import SessionInfo
    from snakepit._client._ops.subjects import Erasure, Subject
    from snakepit._client._ops.tools import CallOptions, CallResult, ToolChunk
    from snakepit._client._optimization import AsyncOptimization, Optimization
    from snakepit._client._programs import AsyncPrograms, Programs
    from snakepit._client._session import Session
    from snakepit._client._tool_stream import AsyncToolStream, ToolStream
    from snakepit._client._transaction import AsyncTransaction, Transaction
    from snakepit._client._watch import AsyncLog, AsyncWatch, Log, Watch
    from snakepit._local._cluster import LocalCluster, Node
    from snakepit._local._script import run_as_script
    from snakepit._offers.service import AsyncService, Service, serve, serve_async
    from snakepit._tools._adapter import Adapter
    from snakepit._tools._tool import tool
    from snakepit._values._change import Cause, Update, Version
    from snakepit._values._chunks import StreamChunk
    from snakepit._values._content import Content
    from snakepit._values._document import read_document, write_document
    from snakepit._values._variable import Dependency, Lock, Registered, Variable
    from snakepit.errors import SnakepitError, ToolError, VariableNotFoundError

__all__ = [
    "Adapter",
    "AsyncClient",
    "AsyncLog",
    "AsyncOptimization",
    "AsyncPrograms",
    "AsyncService",
    "AsyncSession",
    "AsyncToolStream",
    "AsyncTransaction",
    "AsyncWatch",
    "CallOptions",
    "CallResult",
    "Cause",
    "Client",
    "Content",
    "Dependency",
    "Erasure",
    "LocalCluster",
    "Lock",
    "Log",
    "LogEvent",
    "Node",
    "Optimization",
    "Pool",
    "Program",
    "Programs",
    "Registered",
    "Service",
    "Session",
    "SessionInfo",
    "SnakepitError",
    "StreamChunk",
    "Subject",
    "ToolChunk",
    "ToolError",
    "ToolInfo",
    "ToolStream",
    "Transaction",
    "Update",
    "Variable",
    "VariableNotFoundError",
    "Version",
    "Versions",
    "Watch",
    "WorkerInfo",
    "connect",
    "connect_async",
    "errors",
    "read_document",
    "run_as_script",
    "serve",
    "serve_async",
    "tool",
    "write_document",
]

# The module of each name. Names are imported at first use, so that workers start faster.
_MODULES = {
    "Adapter": "_tools._adapter",
    "AsyncClient": "_client._aio_client",
    "AsyncLog": "_client._watch",
    "AsyncOptimization": "_client._optimization",
    "AsyncPrograms": "_client._programs",
    "AsyncService": "_offers.service",
    "AsyncSession": "_client._aio_session",
    "AsyncToolStream": "_client._tool_stream",
    "AsyncTransaction": "_client._transaction",
    "AsyncWatch": "_client._watch",
    "CallOptions": "_client._ops.tools",
    "CallResult": "_client._ops.tools",
    "Cause": "_values._change",
    "Client": "_client._client",
    "Content": "_values._content",
    "Dependency": "_values._variable",
    "LocalCluster": "_local._cluster",
    "Lock": "_values._variable",
    "Log": "_client._watch",
    "Erasure": "_client._ops.subjects",
    "LogEvent": "_client._ops.log",
    "Node": "_local._cluster",
    "Optimization": "_client._optimization",
    "Pool": "_client._ops.pools",
    "Program": "_client._ops.programs",
    "Programs": "_client._programs",
    "Registered": "_values._variable",
    "Service": "_offers.service",
    "Session": "_client._session",
    "SessionInfo": "_client._ops.sessions",
    "Subject": "_client._ops.subjects",
    "SnakepitError": "errors",
    "StreamChunk": "_values._chunks",
    "ToolChunk": "_client._ops.tools",
    "ToolError": "errors",
    "ToolInfo": "_client._ops.catalog",
    "ToolStream": "_client._tool_stream",
    "Transaction": "_client._transaction",
    "Update": "_values._change",
    "Variable": "_values._variable",
    "VariableNotFoundError": "errors",
    "Version": "_values._change",
    "Versions": "_client._ops.batches",
    "Watch": "_client._watch",
    "WorkerInfo": "_client._ops.pools",
    "connect": "_client._client",
    "connect_async": "_client._aio_client",
    "read_document": "_values._document",
    "run_as_script": "_local._script",
    "serve": "_offers.service",
    "serve_async": "_offers.service",
    "tool": "_tools._tool",
    "write_document": "_values._document",
}


def __getattr__(name: str) -> Any:
    """Import a name at its first use and keep it."""
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module 'snakepit' has no attribute {name!r}")
    try:
        value = getattr(importlib.import_module(f"snakepit.{module}"), name)
    except (ImportError, AttributeError) as error:
        _hidden_modules.raise_explained(error)
        raise
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
