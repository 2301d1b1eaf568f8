"""What a journal keeps of a step's arguments."""

import copy
import dataclasses
import datetime
import enum
import inspect
import json
from collections import deque
from typing import Annotated, Any
from unittest import mock

import pydantic
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from snakepit import sleep, step
from snakepit._running import current
from snakepit._values._copying import Copier
from snakepit.errors import Invalid
from snakepit.worker._jobs._step_results import StepResults
from snakepit.worker._jobs._step_values import StepValues
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._outcomes import PREVIEW_BYTES_MAX, canonical
from snakepit.worker._workflows._previews import preview
from tests.workflows import test_guards
from tests.workflows.test_guards import done

start = test_guards.start
SECRET = "hunter2"


@dataclasses.dataclass
class Login:
    pin: str = dataclasses.field(repr=False)


class Settings(pydantic.BaseModel, extra="allow"):
    pin: str = pydantic.Field("", repr=False)
    key: pydantic.SecretStr | None = None
    logins: list[Login] = []
    code: Annotated[pydantic.SecretStr, pydantic.PlainSerializer(pydantic.SecretStr.get_secret_value)] = (
        pydantic.SecretStr("")
    )


def arguments(value, other=1, *, detaches=True):
    values = StepValues(lambda value, other: [value, other], "send", converts=True)
    return Arguments(values, (value, other), {}, detaches=detaches)


@pytest.mark.parametrize(
    "value",
    [
        {"Authorization": SECRET},
        f"postgres://app:{SECRET}@db/shop",
        {1: (Login(SECRET),)},
        Settings(pin=SECRET),
        Settings(code=SECRET),
        Settings(other=Login(SECRET)),
        Settings(logins=[Login(SECRET)]),
        f"-----BEGIN PRIVATE KEY-----{SECRET * 2000}-----END",
    ],
    ids=range(8),
)
def test_a_secret_is_not_shown_and_has_no_digest_of_its_own(value):
    assert SECRET.encode() not in arguments(value).preview().text
    assert arguments(value, 1).digests()["value"] != arguments(value, 2).digests()["value"]


def test_a_secret_at_the_cut_is_redacted():
    for length in range(PREVIEW_BYTES_MAX - 60, PREVIEW_BYTES_MAX):
        assert b"hu" not in preview({"a": "." * length + f" http://a:{SECRET}@b " + "." * 9000}).text


def test_a_secret_str_can_be_rotated_while_a_job_is_open(start):
    keys = ["old"]

    @step
    def call(key, settings):
        done.append(key.get_secret_value() + settings.key.get_secret_value())

    def run():
        for _ in range(2):
            call(pydantic.SecretStr(keys[-1]), Settings(key=keys[-1]))
            sleep(60)

    start(run)
    keys.append("new")
    start.client.run_jobs(advance_s=600)
    assert done == ["oldold", "newnew"]


def test_a_long_argument_does_not_hide_the_others():
    shown = json.loads(
        preview({"body": "é" * 5000, "subject": "Invoice " * 20, "to": "ann@example.org"}).text
    )
    assert (shown["body"][-2:], shown["subject"], shown["to"]) == ("é…", "Invoice " * 20, "ann@example.org")


TEXTS = st.builds(str.__mul__, st.text("aé😀 ", max_size=3), st.sampled_from([1, 40, 3000]))
VALUES = st.recursive(
    TEXTS | st.integers() | st.none(),
    lambda values: (
        st.dictionaries(TEXTS, values) | st.builds(list.__mul__, st.lists(values), st.sampled_from([1, 9]))
    ),
    max_leaves=10,
)


@given(VALUES)
def test_a_preview_is_bounded_json_and_keeps_small_values(value):
    shown = preview({"a": value}).text
    assert len(shown) < 1.5 * PREVIEW_BYTES_MAX
    is_small = len(canonical({"a": value}).encode()) <= PREVIEW_BYTES_MAX
    assert json.loads(shown) == {"a": value} or not is_small


@pytest.mark.parametrize("kind", [list, deque, bytearray])
def test_a_step_can_change_its_copy_of_a_container(kind):
    original = arguments(kind([1]))
    given = original.copy()
    given.positional[0].append(2)
    assert (given.have_changed(), original.have_changed()) == (True, False)


WORDS = st.sampled_from(
    [
        *("a", "é", "\ud800", "name", "value", "__snakepit_float__", "me:pw", "-u", "--user", "x" * 4090),
        *("JWT", "Credentials", "pwd", "Cookie", "db_pass", "Auth", "bearer", "x-a-key", "Secret", "token"),
    ]
)
NEARLY_JSON = st.recursive(
    WORDS | st.none() | st.booleans() | st.integers() | st.floats() | st.binary(max_size=1),
    lambda values: st.dictionaries(WORDS | st.just(1), values) | st.lists(values) | st.tuples(values),
    max_leaves=4,
)


@given(NEARLY_JSON)
@example(["-u", "me:pw"])
@example({"JWT": "a"})
@example({"Credentials": "a"})
@example({"COOK\u0130E": "a"})
def test_the_fast_path_for_plain_data_records_the_same(value):
    def record():
        try:
            given = arguments(value).copy()
        except Invalid as error:
            return str(error)
        assert given.text == canonical(given.forms)
        return given.text, given.preview(), given.digests(), given.have_changed()

    with (
        mock.patch("snakepit.worker._workflows._arguments.is_json", return_value=False),
        mock.patch("snakepit.worker._workflows._arguments.scalar_json", return_value=None),
        mock.patch("snakepit.worker._workflows._previews.may_redact", return_value=True),
    ):
        expected = record()
    assert record() == expected


def test_a_known_secret_is_hidden_although_json_escapes_it(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "postgres://app:h%C3%BCnter%222@db/shop")
    assert json.loads(arguments('é😀 hünter"2').preview().text)["value"] == "é😀 ***"


@given(NEARLY_JSON, st.sampled_from([Any, str, int, float, bool, None]))
def test_the_fast_path_for_scalar_results_stores_the_same(value, hint):
    def store(*, is_fast):
        def function() -> hint: ...

        results = StepResults(function, "send", converts=False)
        if not is_fast:
            results._scalar_urls = {}
        try:
            stored, delivered = results.encode(value)
        except Invalid as error:
            return str(error)
        return stored, repr(delivered), repr(results.read(stored))

    assert store(is_fast=True) == store(is_fast=False)


@given(st.lists(st.none(), max_size=4), st.lists(st.sampled_from("abcz")))
def test_arguments_are_bound_as_python_binds_them(positional, names):
    def function(a, b, c=1): ...

    named = dict.fromkeys(names, 2)
    values = StepValues(function, "send", converts=True)
    try:
        expected = inspect.signature(function).bind(*positional, **named).arguments
    except TypeError:
        with pytest.raises(TypeError):
            values.bind(tuple(positional), named, with_defaults=False)
    else:
        assert list(values.bind(tuple(positional), named, with_defaults=False).items()) == list(
            expected.items()
        )


@dataclasses.dataclass(eq=False)
class Node:
    content: Any = None


@dataclasses.dataclass(slots=True)
class Slotted:
    content: Any


@dataclasses.dataclass
class Forgetful:
    content: Any

    def __getstate__(self):
        return {"content": None}


class Box(pydantic.BaseModel):
    content: Any = None


class Private(Box):
    _notes: list[int] = pydantic.PrivateAttr([1])


def containers(values):
    makers = [Node, Slotted, Forgetful, pydantic.RootModel, lambda it: [it, it], lambda it: (it,)]
    makers += [lambda it, kind=kind: kind(content=it) for kind in (dict, Box, Private, Settings)]
    makers.append(lambda it: Node({(key := Node(it)): key}))
    return st.builds(lambda make, it: make(it), st.sampled_from(makers), values)


def objects_in(value, numbers):
    """The structure of a value, in which a number stands for an object that has occurred before."""
    if value is None or isinstance(value, int | str | type):
        return value
    if id(value) in numbers:
        return numbers[id(value)][0]
    numbers[id(value)] = (len(numbers), value)
    if isinstance(value, dict | list | tuple | set):
        parts = value.items() if isinstance(value, dict) else sorted(value) if type(value) is set else value
    else:
        parts = [value.__getstate__()]
    return [type(value), *(objects_in(part, numbers) for part in parts)]


@given(containers(st.recursive(st.integers() | st.builds(Box), containers)))
def test_a_copy_is_the_one_that_deepcopy_makes(value):
    assert objects_in([value, Copier().copy(value)], {}) == objects_in([value, copy.deepcopy(value)], {})


class Colour(enum.Enum):
    RED = "red"


class Plain(pydantic.BaseModel):
    content: Any


class Tagged(pydantic.BaseModel):
    content: Any
    tags: list[str] = pydantic.Field(default_factory=list)


LEAVES = st.sampled_from(
    [None, 1, "a", Colour.RED, datetime.date(2027, 1, 1), pydantic.SecretStr(SECRET), Login(SECRET), Box()]
)


def records(values):
    makers = [lambda it: [it], lambda it: (it,), Node, Slotted, pydantic.RootModel]
    makers += [
        lambda it, kind=kind: kind(content=it) for kind in (dict, Plain, Tagged, Box, Private, Settings)
    ]
    return st.builds(lambda make, it: make(it), st.sampled_from(makers), values)


@given(st.recursive(LEAVES, records))
def test_the_searches_that_a_copy_saves_would_find_nothing(value):
    def record(*, detaches):
        call = mock.Mock(secrets=set(), job=None)
        token = current.set(call)
        try:
            given = arguments(value, detaches=detaches)
            return given.text, given.preview(), given.digests(), given.copy().have_changed(), call.secrets
        except Invalid as error:
            return str(error)
        finally:
            current.reset(token)

    assert record(detaches=True) == record(detaches=False)


@pytest.mark.parametrize("kind", [Plain, Tagged, Private, Node, Slotted])
def test_a_change_inside_a_copied_record_is_noticed(kind):
    original = arguments([kind(content=[1])])
    given = original.copy()
    given.positional[0][0].content.append(2)
    assert (given.have_changed(), original.have_changed()) == (True, False)
