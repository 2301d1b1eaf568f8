"""Finds what a step has changed in an agent's `deps`, and repeats those changes in a replay.

We look into containers, data classes and the program's own classes. A library's object, such as a client or
the session, is opaque: we notice only that it is added, removed or replaced.
"""

from __future__ import annotations

import contextlib
import dataclasses
import re
import threading
import weakref
from collections import deque
from collections.abc import Collection, Iterator
from typing import Any, Final, NotRequired, TypedDict

from pydantic import Secret, SecretBytes, SecretStr

from snakepit._running import has_safe_defaults
from snakepit._tools._records import record_class
from snakepit._values._redaction import redact_strictly
from snakepit.integrations._parts import ROOM_BYTES
from snakepit.integrations._pydantic_ai import former_results, standard_types
from snakepit.integrations._pydantic_ai.fidelity import cannot_replay, warn_early
from snakepit.integrations._pydantic_ai.results import STORING_ERRORS, UNSTORABLE, exact_copy
from snakepit.integrations._run_inputs import (
    DEPTH_MAX,
    SCALARS,
    SECRET_NAME,
    SEQUENCES,
    attributes,
    is_text,
)
from snakepit.integrations._run_inputs import digest as _digest

# Each step scans `deps` twice. Beyond these limits, only the length of a container counts.
_ITEMS_MAX: Final = 10_000
_ABSENT: Final = ""
# The event log is permanent, so it gets neither the value nor the digest of what looks like a credential.
_WITHHELD: Final = "withheld"
# Stands for the digest of an excluded field, from which its value could be guessed.
_EXCLUDED: Final = "excluded"
# A replay loses what matches, so this is narrower than the rule for digests, which has `pwd` and `pincode`.
_SHORT_SECRET: Final = re.compile(
    r"(?i)(^pin|(^|_)(otp|cvv|cvc)|pass(word|wd|phrase|code)|(signing|encryption).?key)$"
)
_HINT: Final = "keep state in the session, or as plain data in deps that start out equal in every attempt"


class Change(TypedDict):
    """One value that was set or removed. `before` and `after` are its digests."""

    path: list[Any]
    before: str
    after: str
    # Other code may hold the same list or map, so a replay must not replace it.
    in_place: bool
    value: NotRequired[Any]
    # In jobs that began before state machine version 18: in place of a value that needs `standard_types`.
    snapshot: NotRequired[str]
    # If the value can't be stored: whether it holds data, unlike a client that a tool opens on demand.
    is_data: NotRequired[bool]


@dataclasses.dataclass(frozen=True, slots=True)
class _Node:
    """A value as it was during a scan."""

    value: Any
    digest: str
    members: dict[Any, _Node] | None = None
    is_opaque: bool = False
    has_secret: bool = False
    # The digests of the excluded fields inside it. They are never stored.
    excluded: tuple[str, ...] = ()


_NOTHING: Final = _Node(None, _ABSENT)
_trackers: Final[weakref.WeakSet[Tracker]] = weakref.WeakSet()
_trackers_lock: Final = threading.Lock()


class Tracker:
    """Follows the `deps` of one run. `job` identifies the job that it belongs to."""

    def __init__(self, deps: object, job: str) -> None:
        self._job = job
        scan = _Scan()
        self._last = scan.visit(deps)
        self._objects = scan.objects
        # Objects that other jobs use too. Their changes may be another user's data, so we never store them.
        self._shared: set[int] = set()
        self._waiting: list[tuple[str, Change]] = []
        if self.has_state:
            self._find_shared()

    @property
    def has_state(self) -> bool:
        """Whether there is anything to follow."""
        return bool(self._objects)

    def reset(self) -> None:
        """Forget the changes so far. Code outside of steps makes them again in a replay."""
        self._last = _Scan().visit(self._last.value)

    def changes(self) -> list[Change]:
        """What has changed since the last call, or since `reset`."""
        before = self._last
        self.reset()
        return [_change(*difference) for difference in self._compare(before, self._last, [])]

    def changed_parts(self) -> list[str]:
        """Labels for what has changed since `reset`. For a new member, that is its owner."""
        differences = self._compare(self._last, _Scan().visit(self._last.value), [])
        return sorted({_label(path[:-1] if old is _NOTHING else path) for old, _, path in differences})

    def follows(self, part: str | list[Any]) -> bool:
        """Whether `deps` had a part with this label in the last scan. Some journals have paths instead."""
        nodes = [self._last] if self.has_state else []
        for digest in (part if isinstance(part, str) else _label(part)).split():
            members = (member for node in nodes for member in (node.members or {}).items())
            nodes = [node for key, node in members if _label([key]) == digest]
        return bool(nodes)

    def replay(self, step: str, changes: list[Change]) -> None:
        """Repeat changes. Parallel steps replay in any order, so each waits for the value it started from."""
        self._waiting += [(step, change) for change in changes]
        while self._waiting:
            self.reset()
            ready = {tuple(it["path"]): (name, it) for name, it in reversed(self._waiting) if self._fits(it)}
            if not ready:
                return
            for name, change in ready.values():
                self._waiting.remove((name, change))
                self._apply(name, change)

    def settle(self) -> None:
        """Report the changes that never came to fit. Call this when no step is running."""
        for step, change in self._waiting:
            if change["after"] == _WITHHELD:
                problem = f"the step {step} changed what looks like a credential in deps, which isn't stored"
                cannot_replay(
                    problem, hint="fetch it again when it is missing, or rename it if it is no secret"
                )
            elif self._find(change["path"]).digest != change["after"]:
                cannot_replay(
                    f"the step {step} changed a part of deps that has another value now", hint=_HINT
                )
        self._waiting.clear()

    def _find_shared(self) -> None:
        with _trackers_lock:
            for other in _trackers:
                if other._job != self._job:
                    common = self._objects.keys() & other._objects.keys()
                    self._shared |= common
                    other._shared |= common
            _trackers.add(self)

    def _compare(self, old: _Node, new: _Node, path: list[Any]) -> Iterator[tuple[_Node, _Node, list[Any]]]:
        in_place = _is_same_object(old, new)
        if in_place and id(new.value) in self._shared:
            return
        if in_place and old.members is not None and new.members is not None:
            for key in old.members | new.members:
                before = old.members.get(key, _NOTHING)
                yield from self._compare(before, new.members.get(key, _NOTHING), [*path, key])
        elif (old.digest, old.excluded) != (new.digest, new.excluded) or (new.is_opaque and not in_place):
            yield old, new, path

    def _find(self, path: list[Any]) -> _Node:
        node = self._last
        for key in path:
            node = (node.members or {}).get(key, _NOTHING)
        return node

    def _fits(self, change: Change) -> bool:
        path = change["path"]
        has_owner = not path or self._find(path[:-1]).members is not None
        return has_owner and self._find(path).digest == change["before"]

    def _apply(self, step: str, change: Change) -> None:
        if "snapshot" in change:
            change["value"] = former_results.decode(change["snapshot"].encode(), standard_types.form_of)
        if _loses_field(change):
            model = self._find(change["path"][:-1]).value
            kind: type = type(model)
            if record := record_class(kind):
                record.lose(model, change["path"][-1:])
            return
        if "value" not in change:
            problem = f"the step {step} put an object into deps that can't be stored"
            cannot_replay(problem, hint=_HINT, loses_state=change["is_data"])
            return
        path = change["path"]
        target = self._find(path).value
        owner = self._find(path[:-1]).value
        if change["in_place"] and isinstance(target, list | deque):
            target.clear()
            target.extend(change["value"])
        elif change["in_place"] and isinstance(target, set | dict):
            target.clear()
            target.update(change["value"])
        elif change["after"] == _ABSENT and isinstance(owner, dict):
            del owner[path[-1]]
        elif change["after"] == _ABSENT:
            object.__delattr__(owner, path[-1])
        elif isinstance(owner, dict):
            owner[path[-1]] = change["value"]
        else:
            object.__setattr__(owner, path[-1], change["value"])


def warn_of_unstored(step: str, changes: list[Change]) -> None:
    """Report the changes that a replay of this step would lose."""
    for change in changes:
        if _loses_field(change):
            warn_early(
                f"the step {step} changed an excluded field in deps, which a replay can't read",
                hint="load it in the tool that needs it, or use an ordinary field if the log may keep it",
            )
        elif "is_data" in change and "snapshot" not in change:
            outcome = "fails the job" if change["is_data"] else "goes on without it"
            warn_early(
                f"the step {step} put an object into deps that can't be stored, so a replay {outcome}",
                hint=_HINT,
            )


def _loses_field(change: Change) -> bool:
    return change["after"] == _EXCLUDED and change.keys().isdisjoint(("value", "is_data"))


class _Scan:
    """One pass over `deps`. It uses `type`, because `isinstance` would evaluate lazy proxies."""

    def __init__(self) -> None:
        self.objects: dict[int, object] = {}
        self._room = _ITEMS_MAX

    def visit(self, value: Any, ancestors: tuple[int, ...] = ()) -> _Node:
        kind = type(value)
        if issubclass(kind, SCALARS):
            return _Node(value, _digest(value))
        if is_text(kind):
            # A URL can have a password.
            return _Node(value, _digest(value), has_secret=redact_strictly(str(value)) != str(value))
        contents = value if issubclass(kind, (dict, *SEQUENCES)) else attributes(value)
        if contents is None or id(value) in ancestors or len(ancestors) > DEPTH_MAX:
            return _Node(value, kind.__name__, is_opaque=True)
        self.objects[id(value)] = value
        if contents is value and len(value) > self._room:
            cannot_replay(f"deps has more than {_ITEMS_MAX} items, so changes can go unnoticed", hint=_HINT)
            return _Node(value, f"{len(value)} items", is_opaque=True)
        self._room = max(0, self._room - len(contents))
        # Copy first, because a sync tool may be changing the container on its thread.
        pairs = list(contents.items()) if isinstance(contents, dict) else list(enumerate(list(contents)))
        members = {key: self.visit(item, (*ancestors, id(value))) for key, item in pairs}
        for name in _excluded_fields(kind) & members.keys():
            node = members[name]
            members[name] = dataclasses.replace(
                node, digest=_EXCLUDED, members=None, excluded=(node.digest, *node.excluded)
            )
        excluded = tuple(digest for node in members.values() for digest in node.excluded)
        names = getattr(kind, "_fields", members) if issubclass(kind, tuple) else members
        has_secret = any(
            _is_secret(node, [name]) for name, node in zip(names, members.values(), strict=False)
        )
        if issubclass(kind, set | frozenset):
            digest = _digest(sorted(node.digest for node in members.values()))
            return _Node(value, digest, has_secret=has_secret, excluded=tuple(sorted(excluded)))
        digest = _digest([(key, node.digest) for key, node in members.items()])
        has_paths = isinstance(contents, dict | tuple) and all(type(key) in (str, int) for key in members)
        return _Node(value, digest, members if has_paths else None, has_secret=has_secret, excluded=excluded)


def _excluded_fields(kind: type) -> set[str]:
    if not hasattr(kind, "__pydantic_fields__") or not has_safe_defaults():
        return set()
    record = record_class(kind)
    return (
        set() if record is None else vars(kind).get("__pydantic_fields__", {}).keys() - record.fields.keys()
    )


def _is_same_object(old: _Node, new: _Node) -> bool:
    return old.value is new.value and _ABSENT not in (old.digest, new.digest)


def _is_secret(node: _Node, path: list[Any]) -> bool:
    if node.has_secret or issubclass(type(node.value), Secret | SecretStr | SecretBytes):
        return True
    if node.value is None or type(node.value) is bool:
        return False
    # Counts of tokens are numbers, and so are some short secrets.
    patterns = [_SHORT_SECRET] if issubclass(type(node.value), int | float) else [_SHORT_SECRET, SECRET_NAME]
    return any(type(key) is str and it.search(key) for key in path for it in patterns)


def _change(old: _Node, new: _Node, path: list[Any]) -> Change:
    if _is_secret(old, path) or _is_secret(new, path):
        return Change(path=[], before=_WITHHELD, after=_WITHHELD, in_place=False)
    change = Change(path=path, before=old.digest, after=new.digest, in_place=_is_same_object(old, new))
    if new.digest == _EXCLUDED and new.value is not None:
        if new.is_opaque and not issubclass(type(new.value), Collection):
            change["is_data"] = False
        return change
    copy = exact_copy(new.value)
    if copy is UNSTORABLE:
        change["is_data"] = issubclass(type(new.value), Collection)
        if not has_safe_defaults():
            with contextlib.suppress(*STORING_ERRORS):
                _, text = former_results.exact_copy(new.value, standard_types.form_of)
                if len(text) <= ROOM_BYTES:
                    change["snapshot"] = text.decode()
    else:
        change["value"] = copy
    return change


def _label(path: list[Any]) -> str:
    """Stands for a path in the log. Keys can be secrets, so their digests are too short to reverse."""
    return " ".join(_digest(key)[:3] for key in path)
