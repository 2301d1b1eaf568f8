"""Values whose classes have validators, serializers or constructors of their own."""

import threading
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Flag
from typing import Annotated, Any, Literal, Self
from zoneinfo import ZoneInfo

import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    PlainValidator,
    PrivateAttr,
    field_serializer,
    model_validator,
)
from typing_extensions import TypedDict

from snakepit import errors, testing
from snakepit.worker._jobs._step_results import StepResults
from tests.values.test_hidden_fields import through_argument, through_step

LONDON = datetime(2027, 1, 5, 9, tzinfo=ZoneInfo("Europe/London"))


class Line(BaseModel):
    sku: str
    count: int = 1


class Cart(BaseModel):
    lines: Annotated[list[Line], AfterValidator(lambda lines: sorted(lines, key=lambda it: it.sku))] = []
    due: Annotated[datetime, AfterValidator(lambda due: due.astimezone(UTC))] | None = None


class Moment(datetime):
    pass


class Place:
    def __init__(self, name: str) -> None:
        self.name = name

    def to_dict(self) -> dict[str, str]:
        return vars(self)


class Visit(BaseModel):
    start: datetime
    place: Annotated[Place, PlainValidator(lambda it: it if isinstance(it, Place) else Place(**it))]


class Node(BaseModel):
    model_config = ConfigDict(arbitrary_types_allowed=True)
    start: datetime
    owner: Any = None
    token: str = Field(default="", exclude=True)

    @field_serializer("owner")
    def _cut(self, _: Any) -> None:
        return None


@dataclass
class Login:
    token: Annotated[str, Field(exclude=True)] = ""


class Keys(TypedDict, total=False):
    token: Annotated[str, Field(exclude=True)]


class Rights(Flag):
    READ = 1
    WRITE = 2


class User(BaseModel):
    login: Login = Login()
    rights: Rights = Rights.READ
    _lock: Any = PrivateAttr(default_factory=threading.Lock)


class Vault(BaseModel):
    keys: Keys


class Invoice(BaseModel):
    total: int = 0
    rate: int = Field(default=100, exclude=True)

    @model_validator(mode="after")
    def _compute(self) -> Self:
        self.total = self.rate
        return self


@dataclass
class Row:
    id: int = field(init=False, default=0)


def received(hint: Any, value: Any) -> Any:
    seen = []

    def take(x: Any) -> None:
        seen.append(x)

    take.__annotations__["x"] = hint
    with testing.connect([take]) as client:
        client.call("take", x=value)
    return seen[0]


def test_details_follow_items_that_the_receiver_moves() -> None:
    cart = received(Cart, {"lines": [Line(sku="b"), Line(sku="a", count=5)]})
    assert cart.model_dump(exclude_unset=True) == {"lines": [{"sku": "a", "count": 5}, {"sku": "b"}]}
    lagos = datetime(2027, 2, 1, tzinfo=ZoneInfo("Africa/Lagos"))
    assert {it: it.tzinfo for it in received(set[datetime], [lagos, LONDON])} == {
        it: it.tzinfo for it in (lagos, LONDON)
    }


def test_a_validators_zone_stays() -> None:
    assert received(Cart, {"due": LONDON}).due.tzinfo is UTC


def test_a_validator_cannot_compute_with_a_lost_fields_default() -> None:
    with pytest.raises(errors.ToolError, match="total that changes without its hidden field rate"):
        through_argument(Invoice(rate=80))


def test_a_field_that_the_constructor_does_not_take_arrives() -> None:
    row = Row()
    row.id = 7
    assert through_argument(row).id == 7


def test_combined_flags_and_a_models_own_lock_arrive() -> None:
    user = through_argument(User(rights=Rights.READ | Rights.WRITE))
    assert (user.rights.value, user._lock.locked()) == (3, False)


def test_a_steps_model_has_objects_and_not_their_json() -> None:
    visit = through_step(Visit(start=Moment.combine(LONDON, LONDON.timetz()), place=Place("Soho")))
    assert (type(visit.start), visit.start.tzinfo, visit.place.name) == (Moment, LONDON.tzinfo, "Soho")


@pytest.mark.parametrize("path", [through_step, through_argument])
def test_a_serializer_can_cut_a_reference_to_its_own_model(path: Any) -> None:
    node = Node(start=LONDON, token="MARKER")
    node.owner = node
    arrived = path(node)
    assert (arrived.owner, arrived.start.tzinfo) == (None, LONDON.tzinfo)
    with pytest.raises(errors.Invalid, match="token"):
        arrived.token  # noqa: B018


def test_excluded_fields_of_other_classes_in_a_model_are_hidden() -> None:
    with pytest.raises(errors.Invalid, match=r"Login\.token"):
        through_step(User(login=Login("MARKER"))).login.token  # noqa: B018
    assert through_step(Vault(keys={"token": "MARKER"})).keys == {}


def test_the_caller_gets_a_copy_of_plain_data() -> None:
    cart = [1]
    _, delivered = StepResults(lambda: None, "load", converts=True).encode(cart)
    cart.append(2)
    assert delivered == [1]


def test_an_error_in_a_union_is_that_of_the_member_with_the_right_tag() -> None:
    class System(TypedDict):
        role: Literal["system"]

    class Human(TypedDict):
        role: Literal["user"]
        content: str

    with pytest.raises(errors.ToolError, match=r'x\["content"\]: expected text'):
        received(System | Human, {"role": "user", "content": 5})
