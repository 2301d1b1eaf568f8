"""Excluded fields, private attributes and secrets are neither sent, stored nor replaced by defaults."""

import copy
import threading
from dataclasses import dataclass
from typing import Any, Self

import pytest
from pydantic import BaseModel, Field, PrivateAttr, SecretStr, model_validator
from pydantic.dataclasses import dataclass as pydantic_dataclass

from snakepit import errors, testing, tool
from snakepit.worker._jobs._step_results import StepResults, _unpack


class Customer(BaseModel):
    name: str
    card: str = Field(default="", exclude=True)
    _login: str = PrivateAttr("")
    _initial: str = PrivateAttr("")

    @model_validator(mode="after")
    def _derive(self) -> Self:
        self._initial = self.name[0]
        return self


class Account(BaseModel):
    key: SecretStr
    fallback: SecretStr = SecretStr("public")


@pydantic_dataclass(slots=True)
class Offer:
    price: int
    cost: str = Field(default="", exclude=True)


@dataclass
class Basket:
    items: list[int]

    def __post_init__(self) -> None:
        self.items.append(0)
        self.lock, self.owner = threading.Lock(), ""


def customer() -> Customer:
    made = Customer(name="Ann", card="MARKER")
    made._login = "MARKER"
    return made


def through_step(value: Any) -> Any:
    results = StepResults(lambda: None, "load", converts=True)
    stored, _ = results.encode(value)
    assert "MARKER" not in repr(_unpack(stored))
    return results.read(stored)


def through_argument(value: Any) -> Any:
    seen = []

    def take(x: Any) -> None:
        seen.append(x)

    take.__annotations__["x"] = type(value)
    with testing.connect([take]) as client:
        client.submit("take", x=value).result()
    return seen[0]


def through_result(value: Any) -> Any:
    def give() -> Any:
        return value

    give.__annotations__["return"] = type(value)
    with testing.connect([tool(give)], typed_results=True) as client:
        return client.call(give).value


PATHS = [through_step, through_argument, through_result, lambda value: through_step(through_step(value))]


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize(
    ("value", "name"), [(customer(), "card"), (customer(), "_login"), (Offer(5, "MARKER"), "cost")]
)
def test_reading_a_lost_field_says_why(path: Any, value: Any, name: str) -> None:
    arrived = path(value)
    with pytest.raises(errors.Invalid, match=f"{name} was neither sent nor stored.*excluded or private"):
        getattr(arrived, name, "a default")
    assert getattr(value, name) == "MARKER"
    setattr(arrived, name, "new")
    assert getattr(arrived, name) == "new"


@pytest.mark.parametrize("path", PATHS)
def test_what_the_class_rebuilds_just_works(path: Any) -> None:
    assert path(Customer(name="Ann")) == Customer(name="Ann")
    arrived = copy.deepcopy(path(customer()))
    assert (arrived._initial, arrived.model_dump_json()) == ("A", '{"name":"Ann"}')


@pytest.mark.parametrize("path", [through_step, through_result])
def test_a_secret_can_be_shown_but_not_read(path: Any) -> None:
    arrived = path(Account(key=SecretStr("MARKER")))
    assert arrived.model_dump_json() == Account(key=SecretStr("other")).model_dump_json()
    for read in (arrived.key.get_secret_value, lambda: arrived.key == SecretStr("**********")):
        with pytest.raises(errors.Invalid, match="it is a secret"):
            read()


def test_a_secret_at_its_default_is_rebuilt() -> None:
    assert through_step(Account(key=SecretStr(""))) == Account(key=SecretStr(""))


def test_a_constructor_supplies_resources_without_changing_fields_again() -> None:
    basket = Basket([1])
    basket.owner = "MARKER"
    arrived = through_step(basket)
    assert (arrived.items, arrived.lock.locked()) == ([1, 0], False)
    with pytest.raises(errors.Invalid, match=r"Basket\.owner"):
        arrived.owner  # noqa: B018
