"""Snakepit: Python tools, sessions and background jobs that survive node failures.

Define tools with the `tool` decorator, or as methods of an `Adapter` subclass. Nodes run them in worker
processes (`python -m snakepit.worker`). Add a ``session: Session`` parameter to receive the caller's session,
or ``session: Transaction`` to commit all of the tool's changes atomically when it returns.

To call tools and use sessions, connect to any node with `connect`, or with `connect_async` for asyncio.
`submit` runs a tool as a durable background job. Exceptions are in `snakepit.errors`, and telemetry events in
`snakepit.telemetry`.
"""

from snakepit import _hidden_modules
from snakepit._version import __version__ as __version__

try:
    import importlib
    import sys
    from typing import TYPE_CHECKING, Any

    from snakepit import errors
except (ImportError, AttributeError) as error:
    _hidden_modules.raise_explained(error)
    raise

if TYPE_CHECKING:
    from snakepit._client._adapter import Adapter
    from snakepit._client._aio_client import AsyncClient, connect_async
    from snakepit._client._aio_job import AsyncJob
    from snakepit._client._aio_optimization import AsyncOptimization
    from snakepit._client._aio_programs import AsyncPrograms
    from snakepit._client._aio_session import AsyncSession
    from snakepit._client._aio_tool_stream import AsyncToolStream
    from snakepit._client._client import Client, connect
    from snakepit._client._job import Job
    from snakepit._client._job_reader import StreamEvent
    from snakepit._client._ops.batches import Versions
    from snakepit._client._ops.catalog import ToolInfo
    from snakepit._client._ops.jobs import JobStatus
    from snakepit._client._ops.locks import Lease
    from snakepit._client._ops.log import LogEvent
    from snakepit._client._ops.pools import Circuit, Pool, WorkerInfo
    from snakepit._client._ops.programs import Program
    from snakepit._client._ops.questions import Answer, Question
    from snakepit._client._ops.retries import RetriedJobs
    from snakepit._client._ops.sessions import SessionInfo
    from snakepit._client._ops.subjects import Erasure, Subject
    from snakepit._client._ops.submits import JobOptions
    from snakepit._client._ops.tools import CallOptions, CallResult, ToolChunk
    from snakepit._client._optimization import Optimization
    from snakepit._client._programs import Programs
    from snakepit._client._session import Session
    from snakepit._client._tool_stream import ToolStream
    from snakepit._client._transaction import AsyncTransaction, Transaction
    from snakepit._client._watch import AsyncLog, AsyncWatch, Log, Watch
    from snakepit._local._cluster import LocalCluster, Node
    from snakepit._local._script import run_as_script
    from snakepit._offers.service import AsyncService, Service, serve, serve_async
    from snakepit._tools._durable import CurrentJob, RetryLater, current_job, durable, set_result
    from snakepit._tools._tool import tool
    from snakepit._tools._until_stopped import until_stopped
    from snakepit._tools._workflow import changed, now, sleep, workflow
    from snakepit._values._change import Cause, Update, Version
    from snakepit._values._chunks import StreamChunk
    from snakepit._values._content import Content
    from snakepit._values._document import read_document, write_document
    from snakepit._values._literals import Consistency, UpdateKind, VariableType, VersionKind
    from snakepit._values._variable import Dependency, Lock, Registered, Variable
    from snakepit.errors import SnakepitError, ToolError, VariableNotFoundError
    from snakepit.worker._jobs._steps import step

__all__ = [
    "Adapter",
    "Answer",
    "AsyncClient",
    "AsyncJob",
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
    "Circuit",
    "Client",
    "Consistency",
    "Content",
    "CurrentJob",
    "Dependency",
    "Erasure",
    "Job",
    "JobOptions",
    "JobStatus",
    "Lease",
    "LocalCluster",
    "Lock",
    "Log",
    "LogEvent",
    "Node",
    "Optimization",
    "Pool",
    "Program",
    "Programs",
    "Question",
    "Registered",
    "RetriedJobs",
    "RetryLater",
    "Service",
    "Session",
    "SessionInfo",
    "SnakepitError",
    "StreamChunk",
    "StreamEvent",
    "Subject",
    "ToolChunk",
    "ToolError",
    "ToolInfo",
    "ToolStream",
    "Transaction",
    "Update",
    "UpdateKind",
    "Variable",
    "VariableNotFoundError",
    "VariableType",
    "Version",
    "VersionKind",
    "Versions",
    "Watch",
    "WorkerInfo",
    "changed",
    "connect",
    "connect_async",
    "current_job",
    "durable",
    "errors",
    "now",
    "read_document",
    "run_as_script",
    "serve",
    "serve_async",
    "set_result",
    "sleep",
    "step",
    "tool",
    "until_stopped",
    "workflow",
    "write_document",
]

# The names of each module. They are imported at first use, so that workers start faster.
_NAMES = {
    "_client._adapter": ["Adapter"],
    "_client._aio_client": ["AsyncClient", "connect_async"],
    "_client._aio_job": ["AsyncJob"],
    "_client._aio_optimization": ["AsyncOptimization"],
    "_client._aio_programs": ["AsyncPrograms"],
    "_client._aio_tool_stream": ["AsyncToolStream"],
    "_client._aio_session": ["AsyncSession"],
    "_client._client": ["Client", "connect"],
    "_client._job": ["Job"],
    "_client._job_reader": ["StreamEvent"],
    "_client._ops.batches": ["Versions"],
    "_client._ops.catalog": ["ToolInfo"],
    "_client._ops.jobs": ["JobStatus"],
    "_client._ops.retries": ["RetriedJobs"],
    "_client._ops.questions": ["Answer", "Question"],
    "_client._ops.locks": ["Lease"],
    "_client._ops.log": ["LogEvent"],
    "_client._ops.pools": ["Circuit", "Pool", "WorkerInfo"],
    "_client._ops.programs": ["Program"],
    "_client._ops.sessions": ["SessionInfo"],
    "_client._ops.subjects": ["Erasure", "Subject"],
    "_client._ops.submits": ["JobOptions"],
    "_client._ops.tools": ["CallOptions", "CallResult", "ToolChunk"],
    "_client._optimization": ["Optimization"],
    "_client._programs": ["Programs"],
    "_client._session": ["Session"],
    "_client._tool_stream": ["ToolStream"],
    "_client._transaction": ["AsyncTransaction", "Transaction"],
    "_client._watch": ["AsyncLog", "AsyncWatch", "Log", "Watch"],
    "_local._cluster": ["LocalCluster", "Node"],
    "_local._script": ["run_as_script"],
    "_offers.service": ["AsyncService", "Service", "serve", "serve_async"],
    "_tools._durable": ["CurrentJob", "RetryLater", "current_job", "durable", "set_result"],
    "_tools._workflow": ["changed", "now", "sleep", "workflow"],
    "_tools._tool": ["tool"],
    "_tools._until_stopped": ["until_stopped"],
    "_values._change": ["Cause", "Update", "Version"],
    "_values._chunks": ["StreamChunk"],
    "_values._content": ["Content"],
    "_values._document": ["read_document", "write_document"],
    "_values._literals": ["Consistency", "UpdateKind", "VariableType", "VersionKind"],
    "_values._variable": ["Dependency", "Lock", "Registered", "Variable"],
    "errors": ["SnakepitError", "ToolError", "VariableNotFoundError"],
    "worker._jobs._steps": ["step"],
}


def _import_name(name: str) -> Any:
    """Import a name at its first use and keep it."""
    module = next((module for module, names in _NAMES.items() if name in names), None)
    if module is None:
        raise AttributeError(f"module 'snakepit' has no attribute {name!r}")
    try:
        value = getattr(importlib.import_module(f"snakepit.{module}"), name)
    except (ImportError, AttributeError) as error:
        _hidden_modules.raise_explained(error)
        raise
    globals()[name] = value
    return value


# Type checkers would accept every name if they saw this.
if not TYPE_CHECKING:
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


class _StoredPaths:
    """Finds the modules that stored data names. Python asks it only for modules that have no file."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> Any:  # noqa: ARG004
        if not name.startswith(("snakepit._", "snakepit.worker._")):
            return None
        from snakepit._stored_paths import find_spec

        return find_spec(name)


sys.meta_path.append(_StoredPaths())
