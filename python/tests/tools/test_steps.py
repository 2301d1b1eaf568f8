"""What later attempts replay and what they run again, and the results and timeouts of generators."""

from __future__ import annotations

import asyncio
import enum
import threading
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field

from snakepit import RetryLater, current_job, durable, errors, set_result, step, testing
from snakepit._running import _warned
from snakepit._testing._worker import Worker
from snakepit._values import _encoding, _snapshots
from snakepit._values._misfit import MisfitError
from tests.support.waiting import WAIT_S


@pytest.fixture(autouse=True)
def _forget_warnings() -> None:
    _warned.clear()


def postpone_once() -> None:
    if current_job().attempt == 1:
        raise RetryLater(0)


def result_of(tool: Callable[..., Any]) -> Any:
    with testing.connect([tool]) as client:
        return client.create_session("s").submit(tool.__name__).result()


def counted(runs: list[str], **options: Any) -> Callable[[str], int]:
    def use(name: str) -> int:
        runs.append(name)
        return len(runs)

    return step(use, **options)


@pytest.fixture
def marks(monkeypatch: pytest.MonkeyPatch) -> dict[int, bool]:
    """Maps attempt numbers to `safe_defaults`. With False, an attempt follows the rules of 0.10.0."""
    marks: dict[int, bool] = {}
    run = Worker.run

    def run_marked(self: Worker, request: Any, call_id: str, job: Any = None, *rest: Any) -> Any:
        if job is not None:
            job.safe_defaults = marks.get(job.attempt, True)
        return run(self, request, call_id, job, *rest)

    monkeypatch.setattr(Worker, "run", run_marked)
    return marks


@pytest.mark.parametrize(
    ("each_call", "is_new", "results"),
    [(True, True, [1, 2, 3]), (False, True, [1, 2, 1]), (None, True, [1, 2, 3]), (None, False, [1, 2, 1])],
)
def test_a_repeated_call(
    each_call: bool | None, is_new: bool, results: list[int], marks: dict[int, bool]
) -> None:
    use = counted(runs := [], each_call=each_call)
    marks.update({1: is_new, 2: is_new})

    def run() -> list[int]:
        seen = [use(name) for name in ("a", "b", "a")]
        postpone_once()
        return seen

    assert (result_of(run), len(runs)) == (results, max(results))


@pytest.mark.parametrize("is_new", [True, False])
def test_each_call_has_its_own_idempotency_key_in_all_attempts(is_new: bool, marks: dict[int, bool]) -> None:
    marks.update({1: is_new, 2: is_new})
    keys: list[str] = []

    def run() -> str:
        job = current_job()

        @step(each_call=True)
        def pay() -> None:
            assert job.idempotency_key == current_job().idempotency_key
            keys.append(job.idempotency_key)
            if len(keys) == 2:
                postpone_once()

        pay()
        pay()
        step(pay, name="outer")()
        return job.idempotency_key

    own = result_of(run)
    assert (len(keys), keys[1]) == (4, keys[2])
    assert len({own, *keys}) == (4 if is_new else 1)


@pytest.mark.parametrize("options", [{}, {"ignore": ["name"]}])
def test_a_nested_result_of_an_older_worker_stands_for_one_call(
    options: dict[str, Any], marks: dict[int, bool]
) -> None:
    use = counted(runs := [], **options)
    marks[1] = False

    @step
    def outer(number: int) -> list[int]:
        results = [use("x"), use("y")]
        postpone_once()
        return results

    def run() -> list[list[int]]:
        return [outer(1), outer(2)]

    assert (result_of(run), len(runs)) == ([[1, 2], [3, 4]], 4)


def test_a_nested_step_can_begin_to_share_its_results() -> None:
    runs: list[str] = []

    @step
    def outer() -> None:
        counted(runs, each_call=None if current_job().attempt == 1 else False)("x")
        postpone_once()

    result_of(outer)
    assert runs == ["x"]


def test_a_step_cannot_set_the_result() -> None:
    def run() -> None:
        step(lambda: set_result(1), name="answer")()

    with pytest.raises(errors.ToolError, match="the step answer can't use set_result"):
        result_of(run)


def test_nested_and_failed_calls_do_not_renumber_the_others() -> None:
    use, tries = counted(runs := [], each_call=True), []

    @step(each_call=True)
    def outer() -> int:
        tries.append(1)
        if len(tries) == 1:
            raise ConnectionError
        return use("x")

    def run() -> list[int]:
        try:
            first = outer()
        except ConnectionError:
            first = outer()
        postpone_once()
        return [first, use("x")]

    assert (result_of(run), len(tries), runs) == ([1, 2], 2, ["x", "x"])


def test_a_generator_streams_live_and_is_replayed() -> None:
    order: list[str] = []

    @step
    def tokens() -> Any:
        for token in "ab":
            order.append(token)
            yield (token,)
        return "done"

    def run() -> Any:
        returned = yield from (items := tokens())
        order.append("end")
        postpone_once()
        return [returned, list(items)]

    async def run_async() -> list[Any]:
        seen = []
        async for item in tokens_async():
            seen.append(item)
            order.append("seen")
        postpone_once()
        return [type(item).__name__ for item in seen]

    @step
    async def tokens_async() -> AsyncIterator[tuple[str]]:
        for token in "ab":
            order.append(token)
            yield (token,)

    assert (result_of(run), order) == (["done", []], ["a", "b", "end", "end"])
    order.clear()
    assert (result_of(run_async), order) == (["tuple"] * 2, ["a", "seen", "b", "seen", "seen", "seen"])


def test_an_unfinished_generator_runs_again() -> None:
    @step
    def tokens() -> Iterator[int]:
        yield current_job().attempt
        postpone_once()
        yield 0

    def run() -> list[int]:
        return list(tokens())

    assert result_of(run) == [2, 0]


@pytest.mark.parametrize("how", ["gather", "task group", "threads"])
def test_running_steps_finish_when_their_attempt_fails(how: str) -> None:
    sent: list[str] = []
    sending, failed = threading.Event(), threading.Event()

    def send_mail(to: str) -> None:
        sending.set()
        failed.wait(WAIT_S)
        # Without the wait for running steps, the attempt ends meanwhile.
        threading.Event().wait(0.05)
        sent.append(to)

    def search() -> None:
        sending.wait(WAIT_S)
        failed.set()
        postpone_once()

    @step
    async def call(name: str) -> None:
        await asyncio.to_thread(search) if name == "search" else await asyncio.to_thread(send_mail, name)

    async def send_both() -> None:
        await call("ann")
        await call("bob")

    async def run() -> None:
        if how == "gather":
            await asyncio.gather(send_both(), call("search"))
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(send_both())
            group.create_task(call("search"))

    def run_threads() -> None:
        mail = threads.submit(copy_context().run, lambda: [step(send_mail)(to) for to in ("ann", "bob")])
        search()
        mail.result()

    with ThreadPoolExecutor() as threads:
        result_of(run_threads if how == "threads" else run)
    assert sent == ["ann", "bob"]


class Colour(enum.Enum):
    RED = 1


@dataclass(frozen=True, slots=True)
class Frozen:
    value: Any


@dataclass(slots=True)
class Slotted:
    value: Any


_LEAVES = st.sampled_from(
    [None, 1, 0.5, "x", b"x", Colour.RED, Decimal("0.10"), timedelta(1), datetime.fromtimestamp(0, UTC), {1}]
)
_KEYS = st.sampled_from(["a", 1, "__snakepit_class__", "__snakepit_bytes__", "state"])


@settings(max_examples=50)
@given(
    st.recursive(
        _LEAVES,
        lambda inner: st.one_of(
            st.lists(inner),
            st.tuples(inner),
            st.dictionaries(_KEYS, inner),
            *map(inner.map, (Frozen, Slotted)),
        ),
        max_leaves=8,
    )
)
def test_a_snapshot_restores_an_equal_value(value: Any) -> None:
    text = _encoding.encode_json(_snapshots.take(value, set()))
    assert _snapshots.restore(_encoding.decode_json(text)) == value


@pytest.mark.parametrize("path", ["os:system", "subprocess:Popen", "this:s", "os:missing"])
def test_a_snapshot_creates_only_data(path: str) -> None:
    with pytest.raises(MisfitError, match=path):
        _snapshots.restore({"__snakepit_class__": path, "state": "true"})


def test_data_in_a_result_cannot_name_a_class() -> None:
    fetched = {"__snakepit_class__": "decimal:Decimal", "state": "1"}

    @step
    def fetch() -> Iterator[Any]:
        yield OrderedDict(fetched)

    def run() -> bool:
        items = list(fetch())
        postpone_once()
        return items == [fetched]

    assert result_of(run)


class Verdict(BaseModel):
    note: str = ""
    is_approved: bool = False
    amount: int = Field(0, le=100)


def returning(hint: Any, value: Any, **options: Any) -> Any:
    def decide():
        return value

    decide.__annotations__ = {"return": hint}
    return step(decide, **options)()


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (bool, "no"),
        (bool | None, "no"),
        (tuple[str, bool], (None, "no")),
        (Literal["pay", "decline"], "maybe"),
        (Colour, 2),
        (Verdict, {"amount": 5000}),
        (Verdict, {"is_approved": "no"}),
        (Verdict, Verdict.model_construct(amount=5000)),
        (Verdict | None, {"note": None, "amount": 5000}),
        (dict[int, list[Verdict]], {1: [None, Verdict.model_construct(amount=5000)]}),
    ],
)
def test_a_violated_constraint_is_rejected(hint: Any, value: Any) -> None:
    with pytest.raises(errors.Invalid, match="the result of the step"):
        returning(hint, value)
    assert returning(hint, value, each_call=True) == value


@pytest.mark.parametrize(
    ("hint", "value"), [(str, None), (Verdict, "secret"), (Verdict, {"note": ["secret"]})]
)
def test_another_misfit_is_kept_with_a_warning(
    hint: Any, value: Any, caplog: pytest.LogCaptureFixture
) -> None:
    assert returning(hint, value) == value
    assert "doesn't match its return type" in caplog.text
    assert "secret" not in caplog.text


def test_only_a_step_without_each_call_converts_its_result() -> None:
    assert returning(Verdict, {"amount": 5}) == Verdict(amount=5)
    assert returning(Verdict, {"amount": 5}, each_call=True) == {"amount": 5}


@pytest.mark.parametrize(("is_new", "expected"), [(True, Frozen((1,))), (False, {"value": [1]})])
def test_only_an_earlier_job_gets_an_unannotated_result_as_json(
    is_new: bool, expected: Any, marks: dict[int, bool]
) -> None:
    marks.update({1: is_new, 2: is_new})
    seen = []

    def run() -> None:
        seen.append(step(lambda: Frozen((1,)), name="frozen")())
        if current_job().attempt == 1:
            raise RetryLater(0)

    with testing.connect([run]) as client:
        client.submit("run").result()
    assert seen == [expected] * 2


def test_an_async_generator_sets_its_result() -> None:
    @durable
    async def answer() -> Any:
        set_result({"text": "Hi"})
        yield "Hi"

    with testing.connect([answer]) as client:
        assert client.call("answer").value == {"text": "Hi"}
        stream = client.stream("answer")
        assert (list(stream), stream.result) == (["Hi"], {"text": "Hi"})


@pytest.mark.parametrize("name", ["speak", "speak_sync"])
def test_an_idle_timeout_limits_only_the_silence(name: str) -> None:
    released = threading.Event()

    @durable(idle_timeout_s=0.5, retries=1, retry_delay_s=0)
    async def speak() -> AsyncIterator[int]:
        for number in range(12):
            yield number
            await asyncio.sleep(WAIT_S if current_job().attempt == 1 else 0.05)

    @step
    def model() -> Iterator[int]:
        for number in range(12):
            yield number
            released.wait(WAIT_S if current_job().attempt == 1 else 0.05)

    @durable(idle_timeout_s=0.5, retries=1, retry_delay_s=0)
    def speak_sync() -> Iterator[int]:
        yield from model()

    with testing.connect([speak, speak_sync]) as client:
        job = client.submit(name)
        assert (job.result(), job.status().attempt) == (11, 2)
    released.set()


def test_an_idle_timeout_needs_a_generator() -> None:
    with pytest.raises(errors.Invalid, match="no generator"):
        durable(idle_timeout_s=1)(postpone_once)


def test_waiting_for_a_retry_in_memory_shows_the_exception() -> None:
    @durable(retries=1)
    def charge() -> None:
        raise ValueError("no card")

    with pytest.raises(errors.StillRunning, match="after it raised ValueError: no card") as raised:
        result_of(charge)
    assert "in charge" in raised.value.__notes__[-1]
