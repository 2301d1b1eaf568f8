"""The gRPC methods that this package calls, as a table, and the interface of their transports."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Final, Generic, Protocol, TypeVar

from google.protobuf.message import Message

from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb

Metadata = tuple[tuple[str, str], ...]
# Metadata as gRPC sends it.
Headers = tuple[tuple[str, str | bytes], ...]

Q = TypeVar("Q", bound=Message)
A = TypeVar("A", bound=Message)

REQUEST_ID: Final = "x-snakepit-request-id"
REPEAT: Final = "x-snakepit-repeat"
DEFAULTS: Final = "x-snakepit-defaults"
PRINCIPAL: Final = "x-snakepit-principal"
CALL_TOKEN: Final = "x-snakepit-call-token"  # noqa: S105
CONSISTENCY: Final = "x-snakepit-consistency"
OPTIMIZATION_ID: Final = "x-snakepit-optimization-id"
ARRAYS: Final = "x-snakepit-arrays"
INDEX: Final = "x-snakepit-index"
HISTORY: Final = "x-snakepit-history"

BRIDGE: Final = "snakepit.bridge.BridgeService"
SESSIONS: Final = "snakepit.session.v1.Sessions"
JOBS: Final = "snakepit.session.v1.Jobs"
CLUSTER: Final = "snakepit.cluster.v1.Cluster"
AUDIT: Final = "snakepit.cluster.v1.Audit"


def to_headers(metadata: Metadata) -> Headers:
    """Metadata for gRPC, whose text headers are limited to printable ASCII.

    Another text is sent in UTF-8 as the binary header `NAME-bin`, which nodes read too.
    """
    return tuple(
        (name, text) if text.isascii() and text.isprintable() else (f"{name}-bin", text.encode())
        for name, text in metadata
    )


@dataclass(frozen=True)
class Method(Generic[Q, A]):
    """One method of a service. `deduplicated`: a repeated request with the same request id takes effect once.

    If it is not `deduplicated`, a request is repeated only if it has certainly not begun, or if the method is
    `repeatable`. `metadata` is sent with each request, on any transport. `runs_tool`: if the client sets no
    time limit, the pool has one. `waits`: such a request is repeated while no worker is free.
    An error with one of `final_reasons` is not retried.
    """

    name: str
    request: type[Q]
    response: type[A]
    deduplicated: bool = True
    service: str = BRIDGE
    metadata: Metadata = ()
    repeatable: bool = False
    runs_tool: bool = False
    waits: bool = True
    final_reasons: tuple[str, ...] = ()

    @property
    def path(self) -> str:
        """The path of its HTTP/2 requests."""
        return f"/{self.service}/{self.name}"


class Transport(Protocol):
    """Sends calls to a node. Raises only the errors of `snakepit.errors`, never those of gRPC."""

    def unary(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> A:
        """Send a request and wait for the response. `timeout_s` includes retries."""
        ...

    def stream(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> Iterator[A]:
        """Send a request and return its responses, without retries. `timeout_s` may be infinite."""
        ...


class AsyncTransport(Protocol):
    """`Transport` for asyncio."""

    async def unary(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> A:
        """Send a request and wait for the response. `timeout_s` includes retries."""
        ...

    def stream(self, method: Method[Q, A], request: Q, *, timeout_s: float | None = None) -> AsyncIterator[A]:
        """Send a request and return its responses, without retries. `timeout_s` may be infinite."""
        ...


def _jobs_method(name: str, request: type[Q], response: type[A], *, idempotent: bool = False) -> Method[Q, A]:
    """A method of the Jobs service. Nodes needn't store the response to an `idempotent` one."""
    return Method(name, request, response, service=JOBS, deduplicated=not idempotent, repeatable=idempotent)


PING: Final = Method("Ping", pb.PingRequest, pb.PingResponse)
INITIALIZE_SESSION: Final = Method(
    "InitializeSession", pb.InitializeSessionRequest, pb.InitializeSessionResponse
)
CLEANUP_SESSION: Final = Method("CleanupSession", pb.CleanupSessionRequest, pb.CleanupSessionResponse)
GET_SESSION: Final = Method("GetSession", pb.GetSessionRequest, pb.GetSessionResponse)
HEARTBEAT: Final = Method("Heartbeat", pb.HeartbeatRequest, pb.HeartbeatResponse)
GET_VARIABLE: Final = Method("GetVariable", pb.GetVariableRequest, pb.GetVariableResponse)
SET_VARIABLE: Final = Method("SetVariable", pb.SetVariableRequest, pb.SetVariableResponse)
GET_VARIABLES: Final = Method("GetVariables", pb.BatchGetVariablesRequest, pb.BatchGetVariablesResponse)
SET_VARIABLES: Final = Method("SetVariables", pb.BatchSetVariablesRequest, pb.BatchSetVariablesResponse)
REGISTER_VARIABLE: Final = Method("RegisterVariable", pb.RegisterVariableRequest, pb.RegisterVariableResponse)
LIST_VARIABLES: Final = Method("ListVariables", pb.ListVariablesRequest, pb.ListVariablesResponse)
DELETE_VARIABLE: Final = Method("DeleteVariable", pb.DeleteVariableRequest, pb.DeleteVariableResponse)
EXECUTE_TOOL: Final = Method(
    "ExecuteTool", pb.ExecuteToolRequest, pb.ExecuteToolResponse, deduplicated=False, runs_tool=True
)
EXECUTE_STREAMING_TOOL: Final = Method(
    "ExecuteStreamingTool", pb.ExecuteToolRequest, pb.ToolChunk, deduplicated=False, runs_tool=True
)
WATCH_VARIABLES: Final = Method("WatchVariables", pb.WatchVariablesRequest, pb.VariableUpdate)
ADD_DEPENDENCY: Final = Method("AddDependency", pb.AddDependencyRequest, pb.AddDependencyResponse)
START_OPTIMIZATION: Final = Method(
    "StartOptimization", pb.StartOptimizationRequest, pb.StartOptimizationResponse
)
STOP_OPTIMIZATION: Final = Method("StopOptimization", pb.StopOptimizationRequest, pb.StopOptimizationResponse)
GET_VARIABLE_HISTORY: Final = Method(
    "GetVariableHistory", pb.GetVariableHistoryRequest, pb.GetVariableHistoryResponse
)
ROLLBACK_VARIABLE: Final = Method("RollbackVariable", pb.RollbackVariableRequest, pb.RollbackVariableResponse)

COMMIT: Final = Method("Commit", sessions.CommitRequest, sessions.CommitResponse, service=SESSIONS)
READ_LIST: Final = Method("ReadList", sessions.ReadListRequest, sessions.ReadListResponse, service=SESSIONS)
SET_ACCESS: Final = Method(
    "SetAccess", sessions.SetAccessRequest, sessions.SetAccessResponse, service=SESSIONS
)
REMOVE_DEPENDENCY: Final = Method(
    "RemoveDependency", sessions.RemoveDependencyRequest, sessions.RemoveDependencyResponse, service=SESSIONS
)
PUT_PROGRAM: Final = Method(
    "PutProgram", sessions.PutProgramRequest, sessions.PutProgramResponse, service=SESSIONS
)
GET_PROGRAM: Final = Method(
    "GetProgram", sessions.GetProgramRequest, sessions.GetProgramResponse, service=SESSIONS
)
LIST_PROGRAMS: Final = Method(
    "ListPrograms", sessions.ListProgramsRequest, sessions.ListProgramsResponse, service=SESSIONS
)
DELETE_PROGRAM: Final = Method(
    "DeleteProgram", sessions.DeleteProgramRequest, sessions.DeleteProgramResponse, service=SESSIONS
)
EXPORT_SESSION: Final = Method(
    "ExportSession", sessions.ExportSessionRequest, sessions.SessionExport, service=SESSIONS
)
EXPORT_PARTS: Final = Method(
    "ExportParts", sessions.ExportSessionRequest, sessions.SessionExport, service=SESSIONS
)
IMPORT_SESSION: Final = Method(
    "ImportSession", sessions.ImportSessionRequest, sessions.ImportSessionResponse, service=SESSIONS
)
ERASE_SUBJECT: Final = Method(
    "EraseSubject", sessions.EraseSubjectRequest, sessions.EraseSubjectResponse, service=SESSIONS
)
LIST_SUBJECTS: Final = Method(
    "ListSubjects", sessions.ListSubjectsRequest, sessions.ListSubjectsResponse, service=SESSIONS
)

COMMIT_JOBS: Final = _jobs_method("CommitJobs", sessions.CommitRequest, sessions.CommitJobsResponse)
GET_JOB: Final = _jobs_method("GetJob", sessions.GetJobRequest, sessions.Job)
LIST_JOBS: Final = _jobs_method("ListJobs", sessions.ListJobsRequest, sessions.ListJobsResponse)
RETRY_JOB: Final = _jobs_method("RetryJob", sessions.RetryJobRequest, sessions.RetryJobResponse)
RERUN_JOB: Final = _jobs_method("RerunJob", sessions.RerunJobRequest, sessions.RetryJobResponse)
PLAN_RETRY: Final = _jobs_method("PlanRetry", sessions.RerunJobRequest, sessions.RetryPlan, idempotent=True)
CANCEL_JOBS: Final = _jobs_method("CancelJobs", sessions.CancelJobsRequest, sessions.CancelJobsResponse)
STOP_JOB: Final = _jobs_method("StopJob", sessions.StopJobRequest, sessions.StopJobResponse)
WATCH_WITH_JOBS: Final = _jobs_method("WatchWithJobs", pb.WatchVariablesRequest, sessions.WatchUpdate)
PAUSE_JOBS: Final = _jobs_method("PauseJobs", sessions.PauseJobsRequest, sessions.PauseJobsResponse)
GET_STEP: Final = _jobs_method("GetStep", sessions.GetStepRequest, sessions.GetStepResponse, idempotent=True)
PUT_STEP: Final = _jobs_method("PutStep", sessions.PutStepRequest, sessions.PutStepResponse, idempotent=True)
ANSWER_JOB: Final = _jobs_method("AnswerJob", sessions.AnswerJobRequest, sessions.AnswerJobResponse)
LOAD_JOURNAL: Final = _jobs_method("LoadJournal", sessions.LoadJournalRequest, sessions.LoadJournalResponse)
APPEND_JOURNAL: Final = _jobs_method(
    "AppendJournal", sessions.AppendJournalRequest, sessions.AppendJournalResponse
)
POLL_WAITS: Final = _jobs_method("PollWaits", sessions.PollWaitsRequest, sessions.PollWaitsResponse)
STREAM_JOB: Final = _jobs_method("StreamJob", sessions.StreamJobRequest, sessions.JobUpdate)

READ_EVENTS: Final = Method("ReadEvents", cluster.ReadEventsRequest, cluster.StoredEvent, service=AUDIT)

STATUS: Final = Method("Status", cluster.StatusRequest, cluster.StatusResponse, service=CLUSTER)
LIST_SESSIONS: Final = Method(
    "ListSessions", cluster.ListSessionsRequest, cluster.ListSessionsResponse, service=CLUSTER
)
LIST_TOOLS: Final = Method("ListTools", cluster.ListToolsRequest, cluster.ListToolsResponse, service=CLUSTER)
LIST_POOLS: Final = Method("ListPools", cluster.ListPoolsRequest, cluster.ListPoolsResponse, service=CLUSTER)
PUT_POOL: Final = Method("PutPool", cluster.PutPoolRequest, cluster.PutPoolResponse, service=CLUSTER)
REMOVE_POOL: Final = Method(
    "RemovePool", cluster.RemovePoolRequest, cluster.RemovePoolResponse, service=CLUSTER
)
LIST_WORKERS: Final = Method(
    "ListWorkers", cluster.ListWorkersRequest, cluster.ListWorkersResponse, service=CLUSTER
)
CONTROL_WORKERS: Final = Method(
    "ControlWorkers",
    cluster.ControlWorkersRequest,
    cluster.ControlWorkersResponse,
    deduplicated=False,
    service=CLUSTER,
)
