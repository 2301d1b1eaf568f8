"""What one attempt of a transaction has read. Nothing here sends requests.

All reads show the same moment. Each response contains the state of the session, which changes with each
value. If it has changed since the last response, all variables are read again together. If one of them has
changed, the attempt is outdated. The items of a long list are read when they are needed, in the version of
that moment.

Values that were sent with a call count as a first response, from the moment at which the tool asks for them.
Those of earlier links of a chain belong to no moment that a node can show yet, so no request may follow them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from snakepit._client._ops import batches, lists
from snakepit._client._scope import Scope, Steps
from snakepit._client._sent_values import Sent
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods
from snakepit.errors import Conflict, Invalid, VariableNotFoundError

# A transaction that reads more variables one by one reads the whole session.
_SEEN_MAX: Final = 256


class Snapshot:
    """The variables that were read. Its steps must run one after the other."""

    __slots__ = ("_scope", "_seen", "_sent", "_state", "_tails", "_whole", "is_outdated")

    def __init__(self, scope: Scope, values: Mapping[str, Any] | None, sent: Sent | None) -> None:
        """With `values`, the session consists of them, and no request is necessary."""
        self._scope = scope
        self._sent = sent
        # The variables as they were read. None: there was none.
        self._seen: dict[str, pb.Variable | None] = {}
        # Those of them of which only the id and the version count, because only their last items were read.
        self._tails: set[str] = set()
        # A state of the session in which all of them were as they were read, if one is known.
        self._state: pb.SessionState | None = None
        self._whole = values is not None
        # Another writer was faster, so the attempt cannot be committed.
        self.is_outdated = False
        for name, value in values.items() if values else ():
            encoded, payload = scope.codec.encode(value, name=f"variable {name}")
            self._seen[name] = pb.Variable(
                id=name, name=name, value=encoded, binary_value=payload or b"", version=1
            )

    def has(self, name: str) -> bool:
        """Whether a variable exists, after `load` or `names`."""
        return self._seen.get(name) is not None

    def has_read(self, name: str) -> bool:
        """Whether the commit depends on a variable, or on its absence."""
        return self._whole or name in self._seen

    def found(self, name: str) -> pb.Variable | None:
        """A variable, after `variable` or `is_at_hand`."""
        return self._seen.get(name)

    def is_at_hand(self, name: str) -> bool:
        """Read a variable with its whole value, unless that needs a request."""
        sent, seen = self._sent, self._seen
        if sent is not None:
            sent.wholes.add(name)
            # Nearly all reads of atomic tools are first reads of sent values, so `_take` has this shortcut.
            is_new = name not in seen and name not in sent.used and len(seen) + len(sent.used) < _SEEN_MAX
            if is_new and name in sent.variables and not (sent.changes or self._whole) and sent.is_usable():
                self._state = sent.state
                # The node sends only whole values.
                seen[name] = sent.used[name] = sent.variables[name]
                return True
        if not self._knows(name) and not self._take((name,)):
            return False
        variable = seen.get(name)
        return variable is None or not variable.unsent_items

    def load(self, names: Iterable[str]) -> Steps[None]:
        """Read variables that were not read yet."""
        names = dict.fromkeys(names)
        if self._sent is not None:
            self._sent.wholes.update(names)
        missing = [name for name in names if not self._knows(name)]
        if not missing or self._take(missing):
            return
        self._ask(missing)
        if len(self._seen.keys() | missing) > _SEEN_MAX:
            yield from self._load_all()
            return
        moment = yield from self._read(missing)
        if self._seen and moment.state != self._state:
            moment = yield from self._confirm(missing)
        self._state = moment.state
        self._seen.update((name, moment.variables[name]) for name in missing)
        self._tails.difference_update(missing)

    def variable(self, name: str) -> Steps[pb.Variable | None]:
        """A variable with its whole value."""
        yield from self.load((name,))
        variable = self._seen.get(name)
        if variable is not None and variable.unsent_items:
            yield from lists.complete(self._scope, variable)
        return variable

    def peek(self, name: str) -> Steps[pb.Variable | None]:
        """The same. But if the variable was not read before, it need not stay as it is."""
        if self._whole or name in self._seen:
            return (yield from self.variable(name))
        if self._sent is not None:
            self._sent.wholes.add(name)
        # A tool that peeks again may be waiting for a change.
        if self._sent is not None and name not in self._sent.used and self._use(self._sent, (name,)):
            return self._sent.used[name]
        self._ask((name,))
        variable = (yield from self._read((name,))).variables[name]
        return None if variable is None else (yield from lists.complete(self._scope, variable))

    def last(self, name: str, count: int) -> Steps[list[Any]]:
        """The last items of a list. Raises Invalid if the variable has another value."""
        decode = self._scope.codec.decode
        if self._sent is not None:
            self._sent.note_tail(name, count)
        if not self._knows(name) and not self._take((name,)) and len(self._seen) < _SEEN_MAX:
            if (items := self._take_tail(name, count)) is not None:
                return items
            self._ask((name,))
            tail = yield from self._tail(name, count)
            if tail is not None and tail.id:
                yield from self._note_tail(name, tail)
                return lists.decode(tail.items)
        if not self._knows(name):
            yield from self.load((name,))
        variable = self._seen.get(name)
        if variable is None:
            return []
        if lists.is_unsent(variable):
            steps = lists.last_of(self._scope, variable, min(count, variable.unsent_items))
            return lists.decode((yield from steps))
        value = decode(variable.value, variable.binary_value or None)
        if not isinstance(value, list):
            raise Invalid(f"variable {name} is not a list", hint="read it with get")
        return value[-count:]

    def names(self) -> Steps[list[str]]:
        """The names of all variables. Afterwards, every change of the session is a conflict."""
        yield from self._load_all()
        return list(self._seen)

    def request(self) -> sessions.CommitRequest:
        """A commit without changes, which fails if something that was read has changed."""
        request = sessions.CommitRequest(
            session_id=self._scope.id, state=self._state, whole=self._whole and self._state is not None
        )
        if self._whole:
            return request
        # Threads that the function has left behind may still read.
        seen, add = self._seen.copy(), request.seen.add
        if self._sent is not None:
            # Also those that it has only peeked at, because they may never be committed.
            for name in self._sent.chained:
                seen[name] = self._sent.used[name]
        for name, variable in seen.items():
            if variable is None:
                add(name=name)
            elif variable_id := variable.id:
                add(name=name, variable_id=variable_id, version=variable.version)
            else:
                add(name=name, version=variable.version, chained_value=variable.value)
        return request

    def matches(self, earlier: sessions.CommitRequest) -> Steps[bool]:
        """Repeat the reads in the `request` of an earlier attempt. Returns whether nothing has changed."""
        if earlier.whole:
            yield from self._load_all()
            return self._state == earlier.state
        yield from self.load(seen.name for seen in earlier.seen if seen.name not in self._seen)
        return all(
            _identity(self._seen.get(seen.name)) == (seen.variable_id, seen.version)
            and not seen.HasField("chained_value")
            for seen in earlier.seen
        )

    def before_request(self) -> None:
        """Note that the call needs its node. Raises Conflict if it has seen changes that the node lacks."""
        if self._sent is not None:
            self._sent.has_requested = True
            if self._sent.chained:
                raise self.outdated("the session")

    def before_other_request(self) -> None:
        """The same for a request that is no read of variables. It can show a later moment."""
        if self._sent is not None:
            self._sent.is_void = True
        self.before_request()

    def outdated(self, what: str) -> Conflict:
        """Note that the attempt cannot be committed. Returns the error."""
        self.is_outdated = True
        return Conflict(f"{what} has changed since the transaction read it", hint="run the transaction again")

    def _knows(self, name: str) -> bool:
        return self._whole or (name in self._seen and name not in self._tails)

    def _take(self, names: Collection[str]) -> bool:
        """Read all these variables from those that were sent, or none of them."""
        sent = self._sent
        if sent is None or len(self._seen) + len(names) > _SEEN_MAX or not self._use(sent, names):
            return False
        self._state = sent.state
        for name in names:
            self._seen[name] = sent.used[name]
        return True

    def _take_tail(self, name: str, count: int) -> list[Any] | None:
        """The last items of a list, if enough of them were sent."""
        sent = self._sent
        if sent is None or (tail := sent.tail(name)) is None:
            return None
        items: list[Any] = self._scope.codec.decode(tail.value)
        if len(items) < count:
            return None
        self._state = sent.state
        self._seen[name] = sent.used[name] = tail
        self._tails.add(name)
        return items[-count:]

    def _use(self, sent: Sent, names: Collection[str]) -> bool:
        if not sent.is_usable() or len(sent.used) + len(names) > _SEEN_MAX:
            return False
        for name in names:
            if not sent.has(name):
                return False
        for name in names:
            if (sent.has_requested and name in sent.changes) or not sent.use(name):
                raise self.outdated(f"variable {name}")
        return True

    def _ask(self, names: Iterable[str]) -> None:
        if self._sent is not None:
            for name in names:
                self._sent.note_asked(name)
        self.before_request()

    def _note_moment(self, state: pb.SessionState | None) -> None:
        """Stop using what was sent, unless a response shows the same moment."""
        if self._sent is not None and state != self._sent.state:
            self._sent.is_void = True

    def _read(self, names: Iterable[str]) -> Steps[batches.Moment]:
        moment = yield from batches.read_together(self._scope, names, bypass_cache=True)
        self._note_moment(moment.state)
        return moment

    def _confirm(self, others: list[str]) -> Steps[batches.Moment]:
        """Read `others` at a moment at which all that was read before is still the same."""
        moment = yield from self._read([*(name for name in self._seen if name not in self._tails), *others])
        for name, seen in self._seen.items():
            if name in moment.variables:
                current = moment.variables[name]
            else:
                current = yield from self._current_list(name)
            if _identity(current) != _identity(seen):
                raise self.outdated(f"variable {name}")
        return moment

    def _current_list(self, name: str) -> Steps[pb.Variable | None]:
        """The id and the version that a list has now. No version comes back, so it had them all the time."""
        tail = yield from self._tail(name, 1)
        if tail is not None and tail.id:
            return pb.Variable(id=tail.id, version=tail.version)
        return (yield from self._read((name,))).variables[name]

    def _tail(self, name: str, count: int) -> Steps[lists.Tail | None]:
        """The last items. None if there is no list, which only a read of the variable can show as a fact."""
        try:
            return (yield from lists.tail(self._scope, name, count))
        except (VariableNotFoundError, Invalid):
            return None

    def _note_tail(self, name: str, tail: lists.Tail) -> Steps[None]:
        variable = pb.Variable(id=tail.id, version=tail.version)
        if name in self._seen:
            if _identity(self._seen[name]) != _identity(variable):
                raise self.outdated(f"variable {name}")
            return
        self._seen[name] = variable
        self._tails.add(name)
        if len(self._seen) == 1:
            self._note_moment(None)
            return
        try:
            self._state = (yield from self._confirm([])).state
        except BaseException:
            # The program may go on after the error, and the list is not known to be of the same moment.
            del self._seen[name]
            self._tails.remove(name)
            raise

    def _load_all(self) -> Steps[None]:
        if self._whole:
            return
        self.before_request()
        variables: dict[str, pb.Variable | None] = {}
        state, token = None, ""
        while True:
            request = pb.ListVariablesRequest(session_id=self._scope.id, page_token=token)
            page = yield self._scope.call(_methods.LIST_VARIABLES, request, lambda page: page)
            if state not in (None, page.state):
                raise self.outdated("the session")
            state, token = page.state, page.next_page_token
            variables.update((variable.name, variable) for variable in page.variables)
            if not token:
                break
        for name, seen in self._seen.items():
            if _identity(seen) != _identity(variables.get(name)):
                raise self.outdated(f"variable {name}")
        self._seen, self._tails, self._state, self._whole = variables, set(), state, True


def _identity(variable: pb.Variable | None) -> tuple[str, int]:
    return ("", 0) if variable is None else (variable.id, variable.version)
