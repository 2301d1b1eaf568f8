"""The node's services on top of dictionaries, as far as the tests need them.

There is one log of events with positions, as in a node. Several fakes can share one `State` and then form a
cluster.
"""

from __future__ import annotations

import json
import re
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, NoReturn

import grpc
from google.protobuf.timestamp_pb2 import Timestamp

from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import session_v1_pb2 as wire
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _encoding, _tool_errors
from snakepit._values._codec import type_name
from tests.support import methods

CODE = grpc.StatusCode
PAGE = 2
# The Python types of a variable's value, by the variable's type.
TYPES: dict[str, tuple[type, ...]] = {
    "float": (int, float),
    "integer": (int,),
    "string": (str,),
    "boolean": (bool,),
    "choice": (str,),
    "map": (dict,),
    "list": (list,),
    "null": (type(None),),
    "bytes": (bytes,),
    # A raw array arrives as a tensor.
    "embedding": (list, dict),
    "tensor": (dict,),
}


@dataclass
class State:
    """The state of a cluster, shared by its fakes."""

    sessions: dict[str, dict[str, pb.Variable]] = field(default_factory=lambda: {"s1": {}})
    configs: dict[str, pb.InitializeSessionRequest] = field(default_factory=dict)
    programs: dict[tuple[str, str], wire.Program] = field(default_factory=dict)
    events: list[tuple[str, pb.VariableUpdate]] = field(default_factory=list)
    history: dict[str, list[pb.VariableHistoryEntry]] = field(default_factory=dict)
    locks: dict[str, str] = field(default_factory=dict)
    ids: int = 0
    changed: threading.Condition = field(default_factory=lambda: threading.Condition(threading.RLock()))


class FakeBridge:
    """One node. `requests` and `metadata` have a pair for each call: the method's name and its data.

    `tools` are functions that get the session's id and the arguments. `fail_next` makes calls fail.
    `break_after` ends each watch with UNAVAILABLE after this number of updates; None disables it. `history`
    is sent as a restored node sends it.
    """

    def __init__(self, state: State | None = None) -> None:
        self.state = state or State()
        self.metadata: list[tuple[str, dict[str, str]]] = []
        self.fail_next: list[tuple[Any, ...]] = []
        self.requests: list[tuple[str, Any]] = []
        self.tools: dict[str, Callable[..., Any]] = {}
        self.break_after: int | None = None
        self.break_with: tuple[Any, ...] = (CODE.UNAVAILABLE, "draining")
        self.history = ""

    @property
    def sessions(self) -> dict[str, dict[str, pb.Variable]]:
        return self.state.sessions

    @sessions.setter
    def sessions(self, sessions: dict[str, dict[str, pb.Variable]]) -> None:
        self.state.sessions = sessions

    @property
    def calls(self) -> Counter[str]:
        """The number of calls of each method."""
        return Counter(name for name, _ in self.requests)

    def handlers(self) -> grpc.GenericRpcHandler:
        return methods.handlers(self._answer, self._watch, self._count)

    def _history(self) -> tuple[tuple[str, str], ...]:
        return (("x-snakepit-history", self.history),) if self.history else ()

    def _count(self, request: Any, context: grpc.ServicerContext) -> Iterator[pb.ToolChunk]:
        if self.history:
            self._record_call("ExecuteStreamingTool", request, context)
            context.send_initial_metadata(self._history())
        yield from methods.count(request, context)

    def _answer(self, name: str, request: Any, context: grpc.ServicerContext) -> Any:
        with self.state.changed:
            self._record_call(name, request, context)
            response = getattr(self, name)(request, context)
            self.state.changed.notify_all()
            if self.history:
                context.send_initial_metadata(self._history())
            return response

    def _record_call(self, name: str, request: Any, context: grpc.ServicerContext) -> None:
        metadata = {str(key): str(value) for key, value in context.invocation_metadata()}
        self.metadata.append((name, metadata))
        self.requests.append((name, request))
        if self.fail_next:
            code, details, *trailers = self.fail_next.pop(0)
            self._refuse(context, code, details, **(trailers[0] if trailers else {}))

    @staticmethod
    def _refuse(context: grpc.ServicerContext, code: grpc.StatusCode, text: str, **trailers: str) -> NoReturn:
        context.set_trailing_metadata(
            tuple((f"x-snakepit-{key.replace('_', '-')}", value) for key, value in trailers.items())
        )
        context.abort(code, text)
        raise AssertionError

    def _variables(self, request: Any, context: grpc.ServicerContext) -> dict[str, pb.Variable]:
        variables = self.sessions.get(request.session_id)
        if variables is None:
            self._refuse(context, CODE.NOT_FOUND, f"Session not found: {request.session_id}")
        return variables

    def _variable(self, request: Any, context: grpc.ServicerContext, name: str = "") -> pb.Variable:
        name = name or request.variable_identifier
        variable = _find(self._variables(request, context), name)
        if variable is None:
            self._refuse(context, CODE.NOT_FOUND, f"Variable not found: {name}")
        return variable

    def _locked(self, variable: pb.Variable, context: grpc.ServicerContext) -> str:
        optimization_id = dict(context.invocation_metadata()).get("x-snakepit-optimization-id")
        lock = self.state.locks.get(variable.id)
        return "variable_locked_for_optimization" if lock and lock != optimization_id else ""

    def _record(self, session_id: str, variable: pb.Variable, kind: str) -> int:
        """Append an event to the log. Returns its position."""
        position = len(self.state.events) + 1
        update = pb.VariableUpdate(
            variable_id=variable.id,
            variable=variable,
            update_type=kind,
            position=position,
            raft_index=position + 100,
            timestamp=Timestamp(seconds=position),
            cause=pb.ChangeCause(principal="ada", node=1),
        )
        self.state.events.append((session_id, update))
        return position

    def _store(
        self,
        session_id: str,
        variable: pb.Variable,
        value: Any,
        payload: bytes,
        kind: str,
        rolled_back_to: int = 0,
    ) -> None:
        variable.value.CopyFrom(value)
        variable.binary_value = payload
        variable.version += 1
        position = self._record(session_id, variable, kind)
        entry = pb.VariableHistoryEntry(
            version=variable.version,
            value=value,
            binary_value=payload,
            update_type=kind,
            changed_by="ada",
            rolled_back_to=rolled_back_to,
            position=position,
            timestamp=Timestamp(seconds=position),
            cause=pb.ChangeCause(principal="ada", node=1),
        )
        self.state.history.setdefault(variable.id, []).insert(0, entry)

    # --- sessions ---

    def Ping(self, request: Any, context: Any) -> pb.PingResponse:
        return pb.PingResponse(message=request.message)

    def InitializeSession(self, request: Any, context: Any) -> pb.InitializeSessionResponse:
        created = request.session_id not in self.sessions
        self.sessions.setdefault(request.session_id, {})
        self.state.configs.setdefault(request.session_id, request)
        return pb.InitializeSessionResponse(success=True, created=created)

    def CleanupSession(self, request: Any, context: Any) -> pb.CleanupSessionResponse:
        session = self.sessions.get(request.session_id)
        if session is None:
            return pb.CleanupSessionResponse(success=True)
        if not request.force and any(variable.id in self.state.locks for variable in session.values()):
            self._refuse(context, CODE.FAILED_PRECONDITION, "an optimization holds a variable")
        del self.sessions[request.session_id]
        return pb.CleanupSessionResponse(success=True, resources_cleaned=1 + len(session))

    def GetSession(self, request: Any, context: Any) -> pb.GetSessionResponse:
        return self._info(request.session_id, self._variables(request, context))

    def _info(self, session_id: str, variables: dict[str, pb.Variable]) -> pb.GetSessionResponse:
        config = self.state.configs.get(session_id, pb.InitializeSessionRequest())
        return pb.GetSessionResponse(
            session_id=session_id,
            metadata=config.metadata,
            config=config.config,
            ttl_seconds=config.config.ttl_seconds,
            variable_count=len(variables),
            lock_count=len(self.state.locks),
            program_count=sum(owner == session_id for owner, _ in self.state.programs),
            update_count=sum(variable.version for variable in variables.values()),
        )

    def Heartbeat(self, request: Any, context: Any) -> pb.HeartbeatResponse:
        return pb.HeartbeatResponse(session_valid=request.session_id in self.sessions)

    def ListSessions(self, request: Any, context: Any) -> cluster.ListSessionsResponse:
        infos = [
            self._info(session_id, variables)
            for session_id, variables in sorted(self.sessions.items())
            if fnmatchcase(session_id, request.pattern or "*") and session_id > request.page_token
        ]
        infos = [info for info in infos if dict(request.metadata).items() <= dict(info.metadata).items()]
        page, remaining = infos[:PAGE], infos[PAGE:]
        return cluster.ListSessionsResponse(
            sessions=page, next_page_token=page[-1].session_id if remaining else ""
        )

    # --- variables ---

    def GetVariable(self, request: Any, context: Any) -> pb.GetVariableResponse:
        variable = self._variable(request, context)
        if "read" in json.loads(variable.access_control_json or "{}"):
            self._refuse(context, CODE.PERMISSION_DENIED, "may not read", error_kind="denied", done="no")
        return pb.GetVariableResponse(variable=variable)

    def SetVariable(self, request: Any, context: Any) -> pb.SetVariableResponse:
        variable = self._variable(request, context)
        if locked := self._locked(variable, context):
            self._refuse(context, CODE.FAILED_PRECONDITION, locked, error_kind="refused", done="no")
        if request.expected_version not in (0, variable.version):
            self._refuse(context, CODE.ABORTED, f"version mismatch: current is {variable.version}")
        if refusal := _refusal(variable, request.value, request.binary_value):
            self._refuse(context, CODE.INVALID_ARGUMENT, refusal)
        variable.metadata.update(request.metadata)
        self._store(request.session_id, variable, request.value, request.binary_value, "value_change")
        return pb.SetVariableResponse(success=True, new_version=variable.version)

    def GetVariables(self, request: Any, context: Any) -> pb.BatchGetVariablesResponse:
        variables = self._variables(request, context)
        found = {name: _find(variables, name) for name in request.variable_identifiers}
        return pb.BatchGetVariablesResponse(
            variables={name: variable for name, variable in found.items() if variable is not None},
            missing_variables=[name for name, variable in found.items() if variable is None],
            state=self._session_state(request.session_id),
        )

    def _session_state(self, session_id: str) -> pb.SessionState:
        """Differs after each change of the session."""
        changes = sum(owner == session_id for owner, _ in self.state.events)
        return pb.SessionState(created_ms=1, variables=len(self.sessions[session_id]), updates=changes)

    def SetVariables(self, request: Any, context: Any) -> pb.BatchSetVariablesResponse:
        variables = self._variables(request, context)
        errors = {}
        good = {}
        for name, value in request.updates.items():
            variable = _find(variables, name)
            if variable is None:
                errors[name] = f"Variable not found: {name}"
            elif request.expected_versions.get(name, 0) not in (0, variable.version):
                errors[name] = f"version mismatch: current is {variable.version}"
            elif refusal := self._locked(variable, context) or _refusal(
                variable, value, request.binary_updates.get(name, b"")
            ):
                errors[name] = refusal
            else:
                good[name] = variable
        if errors and request.atomic:
            return pb.BatchSetVariablesResponse(success=False, errors=errors)
        for name, variable in good.items():
            payload = request.binary_updates.get(name, b"")
            self._store(request.session_id, variable, request.updates[name], payload, "value_change")
        versions = {name: variable.version for name, variable in good.items()}
        return pb.BatchSetVariablesResponse(success=not errors, errors=errors, new_versions=versions)

    def RegisterVariable(self, request: Any, context: Any) -> pb.RegisterVariableResponse:
        variables = self._variables(request, context)
        existing = variables.get(request.name)
        if request.type not in TYPES:
            self._refuse(context, CODE.INVALID_ARGUMENT, f"Unknown type: {request.type}")
        if existing is not None and existing.type != request.type:
            self._refuse(context, CODE.ALREADY_EXISTS, f"{request.name} is of type {existing.type}")
        kind = "value_change"
        if existing is None:
            kind = "registered"
            self.state.ids += 1
        variable = existing or pb.Variable(
            id=f"var_{request.name}_{self.state.ids}", name=request.name, type=request.type
        )
        variable.constraints_json = request.constraints_json
        if refusal := _refusal(variable, request.initial_value, request.initial_binary_value):
            self._refuse(context, CODE.INVALID_ARGUMENT, refusal)
        variables[request.name] = variable
        variable.metadata.update(request.metadata)
        variable.access_control_json = request.access_control_json or variable.access_control_json
        self._store(request.session_id, variable, request.initial_value, request.initial_binary_value, kind)
        return pb.RegisterVariableResponse(success=True, variable_id=variable.id, version=variable.version)

    def Commit(self, request: Any, context: Any) -> wire.CommitResponse:
        """Sets variables, and adds numbers to missing ones. Real nodes can do more."""
        response = wire.CommitResponse()
        for change in request.changes:
            value = change.add if change.HasField("add") else change.set
            registration = pb.RegisterVariableRequest(
                session_id=request.session_id,
                name=change.name,
                type=type_name(value),
                initial_value=value,
                initial_binary_value=change.binary,
            )
            registered = self.RegisterVariable(registration, context)
            response.changed[change.name].version = registered.version
        return response

    def ListVariables(self, request: Any, context: Any) -> pb.ListVariablesResponse:
        variables = self._variables(request, context)
        names = sorted(
            n for n in variables if fnmatchcase(n, request.pattern or "*") and n > request.page_token
        )
        # Pages of two variables, to test paging.
        next_name = names[PAGE - 1] if len(names) > PAGE else ""
        return pb.ListVariablesResponse(
            variables=[variables[n] for n in names[:PAGE]],
            next_page_token=next_name,
            state=self._session_state(request.session_id),
        )

    def DeleteVariable(self, request: Any, context: Any) -> pb.DeleteVariableResponse:
        variable = self._variable(request, context)
        if any(dependent.kind == "requires" for dependent in variable.dependents):
            self._refuse(context, CODE.FAILED_PRECONDITION, f"{variable.name} is required")
        self._record(request.session_id, pb.Variable(id=variable.id, name=variable.name), "deleted")
        del self.sessions[request.session_id][variable.name]
        return pb.DeleteVariableResponse(success=True)

    # --- history ---

    def GetVariableHistory(self, request: Any, context: Any) -> pb.GetVariableHistoryResponse:
        entries = self.state.history.get(self._variable(request, context).id, [])
        before_version = request.before_version or 1 << 30
        entries = [entry for entry in entries if entry.version < before_version]
        page = entries[: min(request.limit or 100, PAGE)]
        next_version = page[-1].version if len(entries) > len(page) else 0
        return pb.GetVariableHistoryResponse(entries=page, next_before_version=next_version)

    def RollbackVariable(self, request: Any, context: Any) -> pb.RollbackVariableResponse:
        variable = self._variable(request, context)
        if request.expected_version not in (0, variable.version):
            self._refuse(context, CODE.ABORTED, f"version mismatch: current is {variable.version}")
        old = {entry.version: entry for entry in self.state.history[variable.id]}.get(request.target_version)
        if old is None:
            self._refuse(context, CODE.INVALID_ARGUMENT, f"no version {request.target_version}")
        self._store(
            request.session_id, variable, old.value, old.binary_value, "rollback", request.target_version
        )
        return pb.RollbackVariableResponse(success=True, variable=variable)

    # --- dependencies, access, locks ---

    def AddDependency(self, request: Any, context: Any) -> pb.AddDependencyResponse:
        source = self._variable(request, context, request.from_variable)
        target = self._variable(request, context, request.to_variable)
        if any(dependency.variable == source.name for dependency in target.dependencies):
            self._refuse(
                context, CODE.FAILED_PRECONDITION, f"a cycle: {source.name}, {target.name}, {source.name}"
            )
        source.dependencies.add(variable=target.name, kind=request.dependency_type)
        target.dependents.add(variable=source.name, kind=request.dependency_type)
        return pb.AddDependencyResponse(success=True)

    def RemoveDependency(self, request: Any, context: Any) -> wire.RemoveDependencyResponse:
        source = self._variable(request, context, request.from_variable)
        target = self._variable(request, context, request.to_variable)
        existed = bool(source.dependencies)
        del source.dependencies[:]
        del target.dependents[:]
        return wire.RemoveDependencyResponse(existed=existed)

    def SetAccess(self, request: Any, context: Any) -> wire.SetAccessResponse:
        self._variable(request, context).access_control_json = request.access_control_json
        return wire.SetAccessResponse()

    def StartOptimization(self, request: Any, context: Any) -> pb.StartOptimizationResponse:
        variable = self._variable(request, context)
        status = variable.optimization_status
        if status.optimizing and status.optimizer_id != request.optimizer_id:
            self._refuse(context, CODE.FAILED_PRECONDITION, "variable_locked_for_optimization")
        status.optimizing, status.optimizer_id = True, request.optimizer_id
        status.optimizer_config.update(request.optimizer_config)
        status.expires_at.FromMilliseconds(status.expires_at.ToMilliseconds() + request.lease_ms)
        self.state.locks.setdefault(variable.id, f"o-{request.optimizer_id}")
        return pb.StartOptimizationResponse(
            success=True, optimization_id=self.state.locks[variable.id], expires_at=status.expires_at
        )

    def StopOptimization(self, request: Any, context: Any) -> pb.StopOptimizationResponse:
        variable = self._variable(request, context)
        if not request.force and self.state.locks.get(variable.id) != request.optimization_id:
            self._refuse(context, CODE.FAILED_PRECONDITION, "another holds the lock")
        self.state.locks.pop(variable.id, None)
        variable.ClearField("optimization_status")
        return pb.StopOptimizationResponse(
            success=True, final_value=variable.value, final_binary_value=variable.binary_value
        )

    # --- watches ---

    def _watch(self, request: Any, context: grpc.ServicerContext) -> Iterator[pb.VariableUpdate]:
        with self.state.changed:
            self._record_call("WatchVariables", request, context)
            variables = self._variables(request, context)
            moment = len(self.state.events)
            initial = []
            if request.include_initial_values and not request.after_position:
                initial = [
                    pb.VariableUpdate(
                        variable_id=v.id, variable=v, update_type="initial_value", position=moment
                    )
                    for v in map(self._copy, sorted(variables.values(), key=lambda v: v.name))
                ]
            position = request.after_position or (
                request.after_index - 100 if request.after_index else moment
            )
        context.send_initial_metadata((("x-snakepit-index", str(moment + 100)), *self._history()))
        sent_count = 0
        identifiers = set(request.variable_identifiers)
        for update in self._updates(request.session_id, initial, position, context):
            if identifiers and not identifiers & {update.variable_id, update.variable.name}:
                continue
            if self.break_after is not None and sent_count >= self.break_after:
                code, text, *trailers = self.break_with
                self._refuse(context, code, text, **(trailers[0] if trailers else {}))
            yield update
            sent_count += 1

    def _updates(
        self, session_id: str, initial: list[pb.VariableUpdate], position: int, context: grpc.ServicerContext
    ) -> Iterator[pb.VariableUpdate]:
        yield from initial
        while context.is_active():
            with self.state.changed:
                if session_id not in self.sessions:
                    self._refuse(context, CODE.NOT_FOUND, f"Session not found: {session_id}")
                events = self.state.events[position:]
                if not events:
                    self.state.changed.wait(0.05)
            for owner, update in events:
                position = update.position
                if owner == session_id:
                    yield update

    @staticmethod
    def _copy(variable: pb.Variable) -> pb.Variable:
        copy = pb.Variable()
        copy.CopyFrom(variable)
        return copy

    # --- programs ---

    def PutProgram(self, request: Any, context: Any) -> wire.PutProgramResponse:
        key = (request.session_id, request.program_id)
        program = self.state.programs.get(key)
        version = program.version if program else 0
        if request.expected_version not in (0, version):
            self._refuse(context, CODE.ABORTED, f"version mismatch: current is {version}")
        program = wire.Program(
            program_id=request.program_id,
            value=request.value,
            binary_value=request.binary_value,
            metadata=request.metadata,
            version=version + 1,
        )
        if not request.session_id:
            program.expires_at.FromSeconds(request.ttl_seconds or 3600)
        self.state.programs[key] = program
        return wire.PutProgramResponse(version=program.version)

    def GetProgram(self, request: Any, context: Any) -> wire.GetProgramResponse:
        program = self.state.programs.get((request.session_id, request.program_id))
        if program is None:
            self._refuse(
                context, CODE.NOT_FOUND, f"Program not found: {request.program_id}", error_kind="not_found"
            )
        return wire.GetProgramResponse(program=program)

    def ListPrograms(self, request: Any, context: Any) -> wire.ListProgramsResponse:
        programs = [
            program
            for (owner, name), program in sorted(self.state.programs.items())
            if owner == request.session_id
            and fnmatchcase(name, request.pattern or "*")
            and name > request.page_token
        ]
        page, remaining = programs[:PAGE], programs[PAGE:]
        return wire.ListProgramsResponse(
            programs=page, next_page_token=page[-1].program_id if remaining else ""
        )

    def DeleteProgram(self, request: Any, context: Any) -> wire.DeleteProgramResponse:
        removed = self.state.programs.pop((request.session_id, request.program_id), None)
        return wire.DeleteProgramResponse(existed=removed is not None)

    # --- export and import ---

    def ExportSession(self, request: Any, context: Any) -> wire.SessionExport:
        variables = self._variables(request, context)
        config = self.state.configs.get(request.session_id, pb.InitializeSessionRequest())
        return wire.SessionExport(
            format=1,
            session_id=request.session_id,
            metadata=config.metadata,
            config=config.config,
            created_at=Timestamp(seconds=1, nanos=5_000_000),
            variables=[variables[name] for name in sorted(variables)],
            programs=[p for (owner, _), p in self.state.programs.items() if owner == request.session_id],
            revision=len(self.state.events),
        )

    def ImportSession(self, request: Any, context: Any) -> wire.ImportSessionResponse:
        session_id = request.session_id or request.export.session_id
        if session_id in self.sessions:
            self._refuse(context, CODE.ALREADY_EXISTS, f"session {session_id} exists")
        self.sessions[session_id] = {}
        for variable in request.export.variables:
            imported = self._copy(variable)
            imported.version = 0
            self.sessions[session_id][variable.name] = imported
            self._store(session_id, imported, variable.value, variable.binary_value, "registered")
        for program in request.export.programs:
            self.state.programs[session_id, program.program_id] = program
        return wire.ImportSessionResponse(
            session_id=session_id,
            variables=len(request.export.variables),
            programs=len(request.export.programs),
        )

    # --- tools ---

    def ExecuteTool(self, request: Any, context: Any) -> pb.ExecuteToolResponse:
        tool = self.tools.get(request.tool_name)
        if tool is None:
            return pb.ExecuteToolResponse(error_message=f"Tool {request.tool_name} not found")
        payloads = getattr(request, "binary_parameters", {})
        arguments = {k: _encoding.decode(v, payloads.get(k)) for k, v in request.parameters.items()}
        try:
            value, payload = _encoding.encode(tool(request.session_id, **arguments))
        except Exception as error:
            message = pb.ToolError(type=type(error).__name__, message=str(error))
            message.traceback = getattr(error, "traceback", "")
            _tool_errors.explain(message, error)
            return pb.ExecuteToolResponse(error=message)
        return pb.ExecuteToolResponse(
            success=True,
            result=value,
            binary_result=payload or b"",
            node_id=3,
            worker_id="w",
            call_id="c",
            execution_time_ms=12,
        )

    def ExecuteElixirTool(self, request: Any, context: Any) -> pb.ExecuteElixirToolResponse:
        response = self.ExecuteTool(request, context)
        return pb.ExecuteElixirToolResponse(
            success=response.success,
            result=response.result,
            binary_result=response.binary_result,
            error_message=response.error.message or response.error_message,
        )

    def GetExposedElixirTools(self, request: Any, context: Any) -> pb.GetExposedElixirToolsResponse:
        return pb.GetExposedElixirToolsResponse(
            tools=[pb.ToolSpec(name=name, description=f"runs {name}") for name in self.tools]
        )

    def RegisterTools(self, request: Any, context: Any) -> pb.RegisterToolsResponse:
        tool_ids = {tool.name: f"{request.session_id}:{tool.name}" for tool in request.tools}
        return pb.RegisterToolsResponse(success=True, tool_ids=tool_ids)


def _find(variables: dict[str, pb.Variable], identifier: str) -> pb.Variable | None:
    """The variable with this name or id."""
    by_id = {variable.id: variable for variable in variables.values()}
    return variables.get(identifier) or by_id.get(identifier)


def _refusal(variable: pb.Variable, value: Any, payload: bytes) -> str:
    """Why a variable cannot have this value; empty if it can."""
    decoded = _encoding.decode(value, payload or None)
    types = TYPES[variable.type]
    if not isinstance(decoded, types) or (isinstance(decoded, bool) and bool not in types):
        return f"must be a {'number' if variable.type == 'float' else variable.type}"
    constraints = json.loads(variable.constraints_json or "{}")
    if variable.type in ("float", "integer"):
        if decoded > constraints.get("max", decoded):
            return f"value {decoded} is above maximum {constraints['max']}"
        if decoded < constraints.get("min", decoded):
            return f"value {decoded} is below minimum {constraints['min']}"
    if variable.type == "string" and not re.search(constraints.get("pattern", ""), str(decoded)):
        return f"must match pattern: {constraints['pattern']}"
    return ""
