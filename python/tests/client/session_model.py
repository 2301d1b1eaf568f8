"""A model of a session, and a Hypothesis machine that compares a real session with it.

A read must give the model's answer. A write may also fail with an error that names a limit, but only if the
model says that it comes near this limit. Then it must have changed nothing.
"""

from __future__ import annotations

import contextlib
import json
import uuid
import zlib
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from snakepit import Transaction, errors, tool
from snakepit_bridge import SessionContext
from tests.support.surfaces import Blocking
from tests.support.waiting import WAIT_S

LIMITS = {
    "value_bytes_max": 16_384,
    "message_bytes_max": 65_536,
    "batch_variables_max": 6,
    "variables_per_session_max": 7,
    "list_items_max": 30,
}
LISTS, NUMBERS, OTHERS = ("l1", "l2", "l3"), ("n1", "n2"), ("v1", "v2", "v3")
NAMES = LISTS + NUMBERS + OTHERS
JOBS = ("j1", "j2")
MISSING = "<missing>"

State = dict[str, Any]


class Text(NamedTuple):
    """A long text, which stays short in the report of a failure."""

    tag: int
    size: int


def build(drawn: Any) -> Any:
    """The value that something drawn stands for."""
    if isinstance(drawn, Text):
        return f'é"{drawn.tag}'.ljust(drawn.size, "x")
    if isinstance(drawn, dict):
        return {key: build(item) for key, item in drawn.items()}
    return type(drawn)(map(build, drawn)) if isinstance(drawn, (list, tuple)) else drawn


def short(value: Any) -> Any:
    """A form of a value that is equal for equal values, and that people can read."""
    if isinstance(value, str) and len(value) > 40:
        return f"{value[:5]}…{len(value)}…{zlib.crc32(value.encode()):x}"
    if isinstance(value, dict):
        return {key: short(item) for key, item in value.items()}
    return [short(item) for item in value] if isinstance(value, (list, tuple)) else value


def size(value: Any) -> int:
    """A little more than the bytes that a value needs."""
    return len(json.dumps(value, default=lambda data: "x" * (40 + 2 * len(data)))) + 200


texts = st.builds(Text, st.integers(0, 99), st.sampled_from([7_000, 15_000, 3_000, 7_000, 9, 17_000]))
numbers = st.integers(-9, 9) | st.sampled_from([0.5, -2.25])
items = st.one_of(
    texts, st.fixed_dictionaries({"text": texts}), st.one_of(st.none(), numbers, st.binary(max_size=3))
)
item_lists = st.lists(items, max_size=4) | st.lists(numbers, min_size=8, max_size=12)
names, lists, counts = st.sampled_from(NAMES), st.sampled_from(LISTS), st.integers(0, 8)
keeps = st.none() | counts
assignments = st.one_of(
    st.tuples(lists, item_lists),
    st.tuples(st.sampled_from(NUMBERS), numbers),
    st.tuples(st.sampled_from(OTHERS), items),
)
writes = st.one_of(
    st.tuples(st.just("extend"), lists, item_lists, keeps),
    st.tuples(st.just("keep_last"), lists, counts),
    assignments.map(lambda pair: ("set", *pair)),
    assignments.map(lambda pair: ("setdefault", *pair)),
    st.tuples(st.just("add"), st.sampled_from(NUMBERS), numbers),
    st.tuples(st.just("delete"), names),
)
reads = st.one_of(
    st.tuples(st.sampled_from(["get", "exists", "peek"]), names),
    st.tuples(st.just("last"), lists, counts),
    st.tuples(st.just("get_many"), st.lists(names, max_size=7, unique=True)),
    st.just(("names",)),
)


def on_model(state: State, step: tuple[Any, ...]) -> Any:
    """Apply a step to the values of a session, and return its answer."""
    match step:
        case "get" | "peek", name:
            return state.get(name, MISSING)
        case "exists", name:
            return name in state
        case "last", name, count:
            return state.get(name, [])[-count:] if count else []
        case "get_many", wanted:
            return {name: state.get(name, MISSING) for name in wanted}
        case ("names",):
            return sorted(state)
        case "set", name, value:
            state[name] = value
        case "setdefault", name, value:
            return state.setdefault(name, value)
        case "add", name, amount:
            state[name] = state.get(name, 0) + amount
        case "delete", name:
            return state.pop(name, MISSING) is not MISSING
        case "keep_last", name, count:
            on_model(state, ("extend", name, [], count))
        case "extend", name, added, keep:
            if added or name in state:
                whole = [*state.get(name, []), *added]
                state[name] = whole if keep is None else whole[max(0, len(whole) - keep) :]
    return None


def on_real(target: Any, step: tuple[Any, ...]) -> Any:
    """Apply a step to a session or a transaction, of either API."""
    match step:
        case "get" | "peek" as kind, name:
            return getattr(target, kind, target.get)(name, MISSING)
        case "exists", name:
            return target.exists(name) if hasattr(target, "exists") else name in target
        case "last", name, count:
            return target.last(name, count)
        case "get_many", wanted:
            return target.get_many(*wanted, default=MISSING)
        case ("names",):
            return target.names() if hasattr(target, "names") else list(target)
        case "set", name, value:
            (target.put if hasattr(target, "put") else target.__setitem__)(name, value)
        case "setdefault", name, value:
            return target.setdefault(name, value)
        case "add", name, amount:
            target.add(name, amount)
        case "delete", name:
            try:
                (target.delete if hasattr(target, "delete") else target.__delitem__)(name)
            except errors.VariableNotFoundError:
                return False
            return True
        case "keep_last", name, count:
            target.keep_last(name, count)
        case "extend", name, added, keep:
            target.extend(name, added, **({} if keep is None else {"keep_last": keep}))
    return None


@tool
def take_step(session: Transaction, step: Any) -> Any:
    """Apply a step in a worker. This module is its adapter."""
    return on_real(session, tuple(step))


def near_limits(state: State, steps: list[tuple[Any, ...]]) -> set[str]:
    """The limits that these steps may reach, if they are sent together."""
    state, near, sent, named, whole = dict(state), set(), 0, set(), set()
    existed = set(state)
    for step in steps:
        kind, *arguments = step
        if kind != "names":
            named.update(arguments[0] if kind == "get_many" else arguments[:1])
        values = arguments[1] if kind == "extend" else []
        if kind == "extend" and len(state.get(arguments[0], ())) + len(values) > LIMITS["list_items_max"]:
            near.add("list_items_max")
        on_model(state, step)
        if kind in ("set", "setdefault"):
            whole.add(arguments[0])
            values = [arguments[1]]
        sent += size(values)
        # A list that the transaction has set is sent as a whole, also with later items.
        if any(size(v) > LIMITS["value_bytes_max"] for v in (*values, *(state.get(name) for name in whole))):
            near.add("value_bytes_max")
        existed.update(state)
    exceeded = {
        "message_bytes_max": sent + 2_000,
        "batch_variables_max": len(named) + sum(step[0] == "delete" for step in steps),
        "variables_per_session_max": len(existed),
    }
    return near | {limit for limit, amount in exceeded.items() if amount > LIMITS[limit]}


def without_repeats(values: list[Any]) -> list[Any]:
    return [value for index, value in enumerate(values) if index == 0 or value != values[index - 1]]


class SessionMachine(RuleBasedStateMachine):
    """`stub` is a stub of the bridge. Without one, the sessions are those of `snakepit.testing`."""

    def __init__(self, client: Any, stub: Any, *, sealed: bool) -> None:
        super().__init__()
        self.client, self.stub, self.sealed = client, stub, sealed
        self.session = client.create_session(self.new_id(), subject="ada" if sealed else "")
        self.state: State = {}
        # The values that each variable has had.
        self.past: dict[str, list[Any]] = {}
        # The argument of each job, and whether it is open. No worker runs those in JOBS.
        self.jobs: dict[str, tuple[Any, bool]] = {}

    def teardown(self) -> None:
        self.session.delete_session()

    def new_id(self) -> str:
        return f"{'sealed:' if self.sealed else ''}model-{uuid.uuid4()}"

    def attempt(self, operation: Callable[[], Any], limits: Iterable[str]) -> tuple[bool, Any]:
        """Whether the operation has worked, and its answer. It may only fail because of these limits."""
        try:
            return True, operation()
        except (errors.Invalid, errors.Exhausted) as error:
            message = error.message.replace("limit of a message", "message_bytes_max")
            if error.maybe_done or not any(limit in message for limit in limits):
                raise
            return False, None

    def expect(self, operation: Callable[[], Any], answer: Any, limits: Iterable[str] = ()) -> bool:
        has_worked, actual = self.attempt(operation, limits)
        assert not has_worked or short(actual) == short(answer), f"{short(actual)} != {short(answer)}"
        return has_worked

    def become(self, state: State, deleted: Iterable[str] = ()) -> None:
        earlier = {name: values for name, values in self.past.items() if name not in deleted}
        self.past = {name: without_repeats([*earlier.get(name, ()), value]) for name, value in state.items()}
        self.state = state

    def apply(self, step: tuple[Any, ...]) -> None:
        after = dict(self.state)
        answer = on_model(after, step)
        if self.expect(lambda: on_real(self.session, step), answer, near_limits(self.state, [step])):
            self.become(after)

    @initialize(length=st.integers(0, 9))
    def begin_with_a_list(self, length: int) -> None:
        for first in range(0, length, 3):
            self.apply(("extend", "l1", [build(Text(first + n, 6_000)) for n in range(3)], None))

    @rule(step=writes)
    def write(self, step: tuple[Any, ...]) -> None:
        self.apply(build(step))

    @rule(step=reads)
    def read(self, step: tuple[Any, ...]) -> None:
        self.apply(step)

    @rule(name=lists, added=item_lists, keep=keeps, error=st.sampled_from([0, 0, 1]))
    def extend_at_a_length(self, name: str, added: Any, keep: int | None, error: int) -> None:
        step, after = ("extend", name, build(added), keep), dict(self.state)
        on_model(after, step)
        options = {"expected_length": len(self.state.get(name, ())) + error, "keep_last": keep}
        try:
            length = MISSING if error else len(after.get(name, ()))
            limits = near_limits(self.state, [step])
            if self.expect(lambda: self.session.extend(name, step[2], **options), length, limits):
                self.become(after)
        except errors.Conflict:
            assert error

    @rule(tag=st.integers(0, 99))
    def read_more_than_one_response_holds(self, tag: int) -> None:
        for name in (*OTHERS, "l2", "l3"):
            text = build(Text(tag, 15_000))
            self.apply(("set", name, [text] if name in LISTS else text))
        self.apply(("get_many", [*OTHERS, *LISTS]))

    @rule(name=lists)
    def pop_last(self, name: str) -> None:
        if not self.state.get(name):
            with contextlib.suppress(IndexError):
                raise AssertionError(self.session.pop_last(name))
            return
        *rest, last = self.state[name]
        if self.expect(lambda: self.session.pop_last(name), last):
            self.become({**self.state, name: rest})

    @rule(name=lists, count=st.integers(1, 4))
    def update_with_a_function(self, name: str, count: int) -> None:
        value = self.state.get(name, [])[-count:]
        limits = near_limits(self.state, [("set", name, value)])
        if self.expect(
            lambda: self.session.update(name, lambda old: old[-count:], default=[]), value, limits
        ):
            self.become({**self.state, name: value})

    @rule(pairs=st.lists(assignments, max_size=8))
    def update_several(self, pairs: Any) -> None:
        values = {name: value for name, value in build(pairs) if name in self.state}
        limits = near_limits(self.state, [("set", *pair) for pair in values.items()])
        if values and self.expect(lambda: sorted(self.session.update(values)), sorted(values), limits):
            self.become({**self.state, **values})

    @rule(page_size=st.integers(1, 4))
    def read_in_pages(self, page_size: int) -> None:
        pairs = sorted(self.state.items())
        self.expect(
            lambda: [(v.name, v.value) for v in self.session.iter_variables(page_size=page_size)], pairs
        )
        self.expect(lambda: [(v.name, v.value) for v in self.session.list_variables()], pairs)
        self.expect(lambda: list(self.session.keys()), sorted(self.state))

    @precondition(lambda self: self.state)
    @rule(data=st.data())
    def history_and_rollback(self, data: st.DataObject) -> None:
        name = data.draw(st.sampled_from(sorted(self.state)))
        values: list[Any] = []
        for number, version in enumerate(reversed(list(self.session.history(name))), 1):
            assert version.version == number
            value = version.value
            if version.kind == "list_change":
                before = values[-1] if values else []
                value = [*before[: len(before) - version.removed], *value][version.dropped :]
                assert len(value) == version.length
            values.append(value)
        assert short(without_repeats(values)) == short(self.past[name])
        number = data.draw(st.integers(1, len(values)))
        value = values[number - 1]
        limits = near_limits(self.state, [("set", name, value)])
        if self.expect(lambda: self.session.rollback(name, number).value, value, limits):
            self.become({**self.state, name: value})

    @precondition(lambda self: self.stub and self.state)
    @rule(name=lists, item=numbers)
    def watch(self, name: str, item: float) -> None:
        with self.session.watch() as watch:
            initial = [next(watch) for _ in self.state]
            assert short({update.name: update.value for update in initial}) == short(self.state)
            before = self.state
            self.apply(("extend", name, [item], None))
            if self.state != before:
                self.expect(lambda: next(watch).value, self.state[name])

    @precondition(lambda self: self.stub)
    @rule()
    def export_and_import(self) -> None:
        copy = self.client.import_session(self.session.export(), self.new_id())
        self.expect(lambda: dict(iter(copy.items())), self.state)
        copy.delete_session()

    @precondition(lambda self: self.stub)
    @rule(name=names)
    def read_through_the_bridge(self, name: str) -> None:
        def context() -> SessionContext:
            return SessionContext(self.stub, self.session.id)

        some = {name: self.state[name] for name in sorted(self.state)[-LIMITS["batch_variables_max"] :]}
        self.expect(lambda: {each["name"]: each["value"] for each in context().list_variables()}, self.state)
        self.expect(lambda: context().get_variables(list(some)), some)
        self.expect(lambda: name in context() and context()[name], self.state.get(name, False))

    @rule(steps=st.lists(st.one_of(reads, writes, st.tuples(st.just("outside"), writes)), max_size=8))
    def transaction(self, steps: Any) -> None:
        """Its reads show one moment. If it writes, this is the moment of its end. Others write meanwhile."""
        steps = build(steps)
        is_alone = all(step[0] != "outside" for step in steps)
        own = [step for step in steps if step[0] != "outside"]
        moments, answers = [self.state], []

        def run() -> None:
            block = self.session.transaction()
            with Blocking(self.session._loop, block) if isinstance(self.session, Blocking) else block as t:
                for step in steps:
                    if step[0] == "outside":
                        self.apply(step[1])
                        moments.append(self.state)
                    else:
                        answers.append(on_real(t, step))

        def explains(moment: State) -> bool:
            state = dict(moment)
            pairs = [
                (step, on_model(state, step), answer) for step, answer in zip(own, answers, strict=False)
            ]
            return all(
                expected == answer for step, expected, answer in pairs if is_alone or step[0] != "peek"
            )

        has_worked = False
        try:
            # The generator sees the moments that are added meanwhile.
            has_worked, _ = self.attempt(run, (limit for each in moments for limit in near_limits(each, own)))
        except errors.Conflict:
            assert not is_alone
        assert any(map(explains, moments)), short(answers)
        # Otherwise, the invariant shows that it has written nothing.
        if has_worked and explains(self.state):
            after = dict(self.state)
            deleted = [step[1] for step in own if on_model(after, step) and step[0] == "delete"]
            self.become(after, deleted)

    @rule(step=writes, name=st.sampled_from(JOBS), argument=st.integers(0, 1) | texts, replace=st.booleans())
    def submit_with_a_change(self, step: Any, name: str, argument: Any, replace: bool) -> None:
        step, argument, after = build(step), build(argument), dict(self.state)
        deleted = [step[1]] if on_model(after, step) and step[0] == "delete" else []
        is_other = name in self.jobs and self.jobs[name][0] != argument and not replace

        def run() -> None:
            block = self.session.transaction()
            with Blocking(self.session._loop, block) if isinstance(self.session, Blocking) else block as t:
                on_real(t, step)
                t.submit("work", job_name=name, replace_job=replace, pool="nobody", argument=argument)

        limits = near_limits(self.state, [step]) | near_limits({}, [("set", name, argument)])
        if size(step) + size(argument) + 2_000 > LIMITS["message_bytes_max"]:
            limits.add("message_bytes_max")
        try:
            has_worked, _ = self.attempt(run, limits)
        except errors.AlreadyExists:
            assert is_other
            return
        if has_worked:
            assert not is_other
            self.become(after, deleted)
            if replace or name not in self.jobs:
                self.jobs[name] = (argument, True)

    @rule(step=writes | reads)
    def step_in_a_job(self, step: Any) -> None:
        """It succeeds with its changes and its result, or fails without both."""
        step, after = build(step), dict(self.state)
        answer, limits = on_model(after, step), near_limits(self.state, [step])
        if max(size(step), size(answer)) > LIMITS["value_bytes_max"]:
            limits |= {"value_bytes_max", "message_bytes_max"}

        def run() -> Any:
            job = self.session.submit("take_step", job_name="step", replace_job=True, step=step)
            self.jobs["step"] = (None, False)
            try:
                return job.result(WAIT_S)
            except errors.ToolError as error:
                raise errors.Invalid(error.message) from error

        if self.expect(run, answer, limits):
            self.become(after)

    @rule(name=st.sampled_from(JOBS), cancels=st.booleans())
    def cancel_or_retry(self, name: str, cancels: bool) -> None:
        argument, was_open = self.jobs.get(name, (None, None))
        try:
            if cancels:
                assert self.session.job(name).cancel() == was_open
            else:
                self.session.job(name).retry()
                assert was_open is False
        except errors.NotFound:
            assert was_open is None
        except errors.Refused:
            assert was_open
            assert not cancels
        else:
            self.jobs[name] = (argument, not cancels)

    @invariant()
    def has_the_jobs_of_the_model(self) -> None:
        listed = sorted((job.name, not job.has_ended) for job in self.session.jobs())
        assert listed == sorted((name, is_open) for name, (_, is_open) in self.jobs.items())

    @invariant()
    def has_the_values_of_the_model(self) -> None:
        self.expect(lambda: dict(iter(self.session.items())), self.state)
