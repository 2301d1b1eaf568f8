"""The session inside a step. Writes and submits wait for the step's result, and reads already see them."""

from __future__ import annotations

import contextlib
from collections.abc import Container, Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

from snakepit._client._draft import Draft
from snakepit._client._ops import batches, commits, lists, variables
from snakepit._client._scope import Call, Scope, Steps
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._tools._durable import mark_final
from snakepit._transport._methods import Method
from snakepit._values import _encoding
from snakepit._values._codec import type_name
from snakepit.errors import Invalid, NotFound, Refused
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._calls._nested_calls import NestedCalls, Records
from snakepit.worker._jobs._hazards import warn_of_loss
from snakepit.worker._workflows import _outcomes, _writes
from snakepit.worker._workflows._journal import ClusterJournal
from snakepit.worker._workflows._model import Changes, Outcome, StepCall
from snakepit.worker._workflows._parts import DraftSender, Parts, encode

_MISSING: Final = object()
_PART_ID_CHARS: Final = 16
_ABOUT_A_JOB: Final = (sessions.GetJobRequest, sessions.StopJobRequest)


class Environment(NamedTuple):
    """What the steps of an attempt share. `answers` has those of `changed`."""

    invocation: Invocation
    journal: ClusterJournal
    answers: Mapping[str, bool]
    sender: DraftSender


class StepSession:
    """One try of a step. Requests that aren't about variables or submits take effect at once."""

    nested_calls: NestedCalls | None = None
    # Whether it has timed out, while its thread goes on.
    is_abandoned = False
    parts: Parts | None = None
    _is_interrupted = False
    _is_closed = False

    def __init__(self, environment: Environment, step: StepCall) -> None:
        self.step = step
        self._invocation, self._journal, self._answers, self._sender = environment
        self.stop_request = None if step.is_cleanup else self._invocation.stop_request
        # The changes of each variable. Reads aren't validated, so these are merged on an empty session.
        self._drafts: dict[str, Draft] = {}
        self._deleted: set[str] = set()
        # The variables whose stored value no longer matters.
        self._replaced: set[str] = set()
        self._submits: list[sessions.Submit] = []

    @property
    def _name(self) -> str:
        return self.step.name

    @property
    def _key(self) -> str:
        return self.step.effect_key

    def note_source(self, session_id: str) -> None:
        """Note that the step has read another session."""
        self.step.sources.add(session_id)

    def begin_nested_calls(self) -> NestedCalls:
        """The state of the steps that this try calls."""
        if self.nested_calls is None:
            self.step.key_reads = self.step.key_reads or Records()
            self.nested_calls = NestedCalls(self, self.step.key_reads)
        return self.nested_calls

    @property
    def _scope(self) -> Scope:
        return Scope(self._invocation.call.session_id)

    @property
    def idempotency_key(self) -> str:
        """The same for all tries of this step, and for no other."""
        return self._journal.derive(self._key)

    def changed(self, name: str) -> bool:
        """The answer that the workflow's function got."""
        return self._answers.get(name, True)

    def is_stopped(self) -> bool:
        """Whether the job has been asked to stop, or has given up on this try."""
        if self.is_abandoned:
            return True
        request = self._invocation.stop_request
        if request is None:
            return self._journal.is_stopped()
        request.note_cut()
        return request.is_set

    def warn_of_uncommitted_changes(self) -> None:
        """Report that the step has ended without committing or rolling back its database changes."""
        warn_of_loss(
            self._invocation,
            f"has uncommitted database changes after step {self._name}, which can be discarded, or "
            "committed by other work; hint: commit or roll back in the step that makes them",
        )

    def has_submitted(self, job_id: str) -> bool:
        """Whether this try has submitted a job, which exists only once the step has returned."""
        return any(job_id == f"{submit.name}@{self._scope.session_id}" for submit in self._submits)

    def emit(self, session_id: str, name: str, value: object) -> None:
        """Add to this try's part of a list."""
        if session_id != self._invocation.call.session_id:
            raise Refused("a step can emit only to its job's session", hint="use append for other sessions")
        # This can run the program's serializers, and the connection's loop needs the lock too.
        encoded = encode(value, self._name)
        with self._sender.lock:
            # This precedes the check, so that `with_parts` can't miss a part that another thread begins.
            self.parts = self.parts or Parts(self._sender, self._name, self._part_id)
            self._check_open()
            self.parts.add(name, encoded, is_data=not isinstance(value, str))

    def _part_id(self, name: str) -> str:
        return self._journal.derive(f"{self._key}>{name}")[:_PART_ID_CHARS]

    def interrupt(self) -> None:
        """Save this try's parts as interrupted, even if the step returns."""
        self._is_interrupted |= not self._is_closed

    def discard_parts(self) -> None:
        """Drop what this try has emitted so far, even if the step returns."""
        with self._sender.lock:
            if self.parts is not None and not self._is_closed:
                self.parts.discard()

    def close(self) -> None:
        """End the try. It can no longer write or emit."""
        self._is_closed = True

    def changes(self) -> Changes | None:
        """The writes and submits of a closed try, without its parts."""
        if not self._drafts and not self._submits:
            return None
        return self._as_changes(self._drafts, self._deleted, self._submits)

    def with_parts(self, outcome: Outcome) -> Outcome:
        """The outcome of a closed try, whose changes also save its parts. A failure discards them."""
        if (parts := self.parts) is None:
            return outcome
        is_interrupted = self._is_interrupted or outcome.status == "cancelled"
        items = parts.items(is_interrupted=is_interrupted)
        if not items or outcome.status not in ("ok", "cancelled"):
            parts.discard()
            return outcome
        try:
            changes = self._changes_with(items, keeps_writes=outcome.status == "ok")
        except Invalid as error:
            # The step has made the variable something other than a list.
            parts.discard()
            return outcome if is_interrupted else _outcomes.failure(error)
        without_parts = outcome if is_interrupted else None
        return outcome._replace(changes=changes, drafts=parts, without_parts=without_parts)

    def _changes_with(self, items: Mapping[str, object], *, keeps_writes: bool) -> Changes:
        drafts = dict(self._drafts) if keeps_writes else {}
        for name, item in items.items():
            draft = Draft(self._scope)
            if name in drafts:
                draft.apply((name, drafts[name].pending(name)))
            draft.extend(name, [item])
            drafts[name] = draft
        if keeps_writes:
            return self._as_changes(drafts, self._deleted, self._submits)
        return self._as_changes(drafts, (), [])

    def _as_changes(
        self, drafts: Mapping[str, Draft], deleted: Container[str], submits: list[sessions.Submit]
    ) -> Changes:
        request = sessions.CommitRequest(session_id=self._scope.session_id, submits=submits)
        for name, draft in drafts.items():
            if name in deleted:
                request.changes.add(name=name, delete=True)
            request.changes.extend((draft.request() or sessions.CommitRequest()).changes)
        return Changes(request)

    def handle(self, method: Method[Any, Any], request: Any) -> Steps[Any]:
        """The requests that stand for one request of the step."""
        if method.name in _writes.WRITES:
            _writes.refuse_principal(method, self._invocation.call.principal)
            return _writes.response(method, self._scope.session_id, (yield from self._write(request)))
        name = getattr(request, "variable_identifier", None)
        if name in self._drafts:
            return (yield from self._read_changed(request, name))
        try:
            response = yield Call(method, request, lambda response: response)
        except NotFound:
            if isinstance(request, _ABOUT_A_JOB) and self.has_submitted(
                f"{request.name}@{request.session_id}"
            ):
                problem = f"the job {request.name} doesn't exist yet, because its step hasn't returned"
                raise mark_final(NotFound(problem, hint="use it in the workflow's function")) from None
            raise
        if isinstance(request, pb.BatchGetVariablesRequest):
            for name, variable in (yield from self._changed(request.variable_identifiers)).items():
                response.variables.pop(name, None)
                if variable is not None:
                    response.variables[name].CopyFrom(variable)
        elif isinstance(request, pb.ListVariablesRequest):
            listed = [variable for variable in response.variables if variable.name not in self._drafts]
            if not response.next_page_token:
                pattern = request.pattern.replace("[", "[[]") or "*"
                changed = yield from self._changed(it for it in self._drafts if fnmatchcase(it, pattern))
                listed += filter(None, changed.values())
            listed.sort(key=lambda variable: variable.name)
            return pb.ListVariablesResponse(
                variables=listed, next_page_token=response.next_page_token, state=response.state
            )
        return response

    def _read_changed(self, request: Any, name: str) -> Steps[Any]:
        is_tail = isinstance(request, sessions.ReadListRequest) and request.newest_first and request.limit
        if is_tail and name not in self._replaced and (added := self._drafts[name].pending(name).items):
            length = yield from self._length(name)
            count = min(length, request.limit)
            stored = yield from commits.last(self._scope, name, count - len(added))
            newest = [*map(_encoding.encode_item, stored), *added][::-1][:count]
            # Another writer may have shortened the list between the two reads.
            return sessions.ReadListResponse(
                items=newest, length=length if len(newest) == count else len(newest)
            )
        variable = (yield from self._changed([name]))[name]
        if not isinstance(request, pb.GetVariableRequest | sessions.ReadListRequest):
            raise _refusal(f"the step has changed the variable {name}, but that isn't committed yet")
        if variable is None:
            raise batches.not_found([name])
        if isinstance(request, pb.GetVariableRequest):
            return pb.GetVariableResponse(variable=variable)
        items = self._scope.decode(variable.value, variable.binary_value)
        if not isinstance(items, list):
            raise Invalid(f"variable {name} is not a list")
        ordered = reversed(items) if request.newest_first else items
        return sessions.ReadListResponse(items=map(_encoding.encode_item, ordered), length=len(items))

    def _changed(self, names: Iterable[str]) -> Steps[dict[str, pb.Variable | None]]:
        """Those of the variables that the step has changed, as it sees them. None if it has deleted one."""
        found: dict[str, pb.Variable | None] = {}
        for name in self._drafts.keys() & set(names):
            value = yield from self._value(name)
            found[name] = None
            if value is not _MISSING:
                encoded, payload = self._scope.codec.encode(value)
                found[name] = pb.Variable(
                    name=name, type=type_name(encoded), value=encoded, binary_value=payload or b""
                )
        return found

    def _value(self, name: str) -> Steps[Any]:
        draft = self._drafts[name]
        if name in self._replaced:
            return draft.value(name, _MISSING)
        return (yield from draft.peek(name, _MISSING))

    def _write(self, request: Any) -> Steps[dict[str, sessions.Changed]]:
        write = _writes.as_commit(request)
        if write is None:
            raise mark_final(Refused(_writes.UNSUPPORTED, hint="leave that option out"))
        commit = write.commit
        if (
            commit.seen
            or commit.whole
            or any(write.required.values())
            or any(map(_is_conditional, commit.changes))
        ):
            raise _refusal(
                "a step's writes can't depend on its reads, because a conflict would repeat the step"
            )
        for name in write.required:
            is_stored = name not in self._drafts and (yield from variables.exists(self._scope, name))
            if not is_stored and (name not in self._drafts or (yield from self._value(name)) is _MISSING):
                raise batches.not_found([name])
        changed = {}
        for change in commit.changes:
            changed[change.name] = yield from self._apply(change)
        self._check_open()
        self._submits += commit.submits
        return changed

    def _apply(self, change: sessions.Change) -> Steps[sessions.Changed]:
        """Buffer a change. Its sum or length is what it would be if it committed now."""
        name = change.name
        kind = change.WhichOneof("change")
        if kind == "delete" and (yield from variables.exists(self._scope, name)):
            self._deleted.add(name)
        self._check_open()
        if kind in ("set", "delete"):
            self._replaced.add(name)
            self._drafts[name] = Draft(self._scope, {})
        draft = self._drafts.setdefault(name, Draft(self._scope))
        if kind == "set":
            draft.set(name, self._scope.decode(change.set, change.binary))
        elif kind == "add":
            draft.add(name, self._scope.decode(change.add, b""))
            return sessions.Changed(sum=_encoding.encode((yield from self._value(name)))[0])
        elif kind != "delete":
            keep_last = change.trimmed_list.keep_last if kind == "trimmed_list" else None
            draft.extend(name, lists.decode(_list_change(change).items[:]), keep_last)
            return sessions.Changed(length=(yield from self._length(name)))
        return sessions.Changed()

    def _length(self, name: str) -> Steps[int]:
        """The length of a list that the step has extended. The stored items aren't read."""
        if name not in self._replaced:
            # If the variable is no list, reading its value gives the error.
            with contextlib.suppress(Invalid):
                stored = yield from lists.length(self._scope, name)
                pending = self._drafts[name].pending(name)
                length = stored + len(pending.items)
                return length if pending.keep is None else min(length, pending.keep)
        items = yield from self._value(name)
        return 0 if items is _MISSING else len(items)

    def _check_open(self) -> None:
        if self._is_closed:
            raise Refused(
                "nothing was written, because the step has ended",
                hint="wait for threads and tasks before it returns",
            )


def _list_change(change: sessions.Change) -> sessions.ListChange:
    return change.trimmed_list.list if change.HasField("trimmed_list") else change.list


def _is_conditional(change: sessions.Change) -> bool:
    end = _list_change(change)
    return end.remove_last > 0 or end.HasField("expected_length")


def _refusal(problem: str) -> Refused:
    return mark_final(Refused(problem, hint="do that in the workflow, after the step"))
