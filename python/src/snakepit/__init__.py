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
    from snakepit._adapter import Adapter
    from snakepit._aio_client import AsyncClient, connect_async
    from snakepit._aio_session import AsyncSession
    from snakepit._change import Cause, Update, Version
    from snakepit._chunks import StreamChunk
    from snakepit._client import Client, connect
    from snakepit._content import Content
    from snakepit._document import read_document, write_document
    from snakepit._local._cluster import LocalCluster, Node
    from snakepit._local._script import run_as_script
    from snakepit._ops.batches import Versions
    from snakepit._ops.catalog import ToolInfo
    from snakepit._ops.log import LogEvent
    from snakepit._ops.pools import Pool, WorkerInfo
    from snakepit._ops.programs import Program
    from snakepit._ops.sessions import SessionInfo
    from snakepit._ops.subjects import Erasure, Subject
    from snakepit._ops.tools import CallOptions, CallResult, ToolChunk
    from snakepit._optimization import AsyncOptimization, Optimization
    from snakepit._programs import AsyncPrograms, Programs
    from snakepit._serve import AsyncService, Service, serve, serve_async
    from snakepit._session import Session
    from snakepit._tool import tool
    from snakepit._tool_stream import AsyncToolStream, ToolStream
    from snakepit._transaction import AsyncTransaction, Transaction
    from snakepit._variable import Dependency, Lock, Registered, Variable
    from snakepit._watch import AsyncLog, AsyncWatch, Log, Watch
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
    "Adapter": "_adapter",
    "AsyncClient": "_aio_client",
    "AsyncLog": "_watch",
    "AsyncOptimization": "_optimization",
    "AsyncPrograms": "_programs",
    "AsyncService": "_serve",
    "AsyncSession": "_aio_session",
    "AsyncToolStream": "_tool_stream",
    "AsyncTransaction": "_transaction",
    "AsyncWatch": "_watch",
    "CallOptions": "_ops.tools",
    "CallResult": "_ops.tools",
    "Cause": "_change",
    "Client": "_client",
    "Content": "_content",
    "Dependency": "_variable",
    "LocalCluster": "_local._cluster",
    "Lock": "_variable",
    "Log": "_watch",
    "Erasure": "_ops.subjects",
    "LogEvent": "_ops.log",
    "Node": "_local._cluster",
    "Optimization": "_optimization",
    "Pool": "_ops.pools",
    "Program": "_ops.programs",
    "Programs": "_programs",
    "Registered": "_variable",
    "Service": "_serve",
    "Session": "_session",
    "SessionInfo": "_ops.sessions",
    "Subject": "_ops.subjects",
    "SnakepitError": "errors",
    "StreamChunk": "_chunks",
    "ToolChunk": "_ops.tools",
    "ToolError": "errors",
    "ToolInfo": "_ops.catalog",
    "ToolStream": "_tool_stream",
    "Transaction": "_transaction",
    "Update": "_change",
    "Variable": "_variable",
    "VariableNotFoundError": "errors",
    "Version": "_change",
    "Versions": "_ops.batches",
    "Watch": "_watch",
    "WorkerInfo": "_ops.pools",
    "connect": "_client",
    "connect_async": "_aio_client",
    "read_document": "_document",
    "run_as_script": "_local._script",
    "serve": "_serve",
    "serve_async": "_serve",
    "tool": "_tool",
    "write_document": "_document",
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
