"""A version that would ignore a field of an argument leaves the job to one that keeps it."""

from __future__ import annotations

import re

from tests.fleet.site import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

NEW = """
import dataclasses, msgspec, pydantic
from snakepit import durable

class Order(pydantic.BaseModel):
    amount: int
    currency: str = pydantic.Field("EUR", alias="ccy")  # NEW

    @pydantic.computed_field
    def cents(self) -> int:
        return self.amount * 100

class Line(msgspec.Struct, rename="camel"):
    amount: int
    currency_code: str = "EUR"  # NEW

@dataclasses.dataclass
class Cart:
    lines: dict[str, list[Line | None]]

@durable
def charge(order: Order) -> str:
    return getattr(order, "currency", "dropped")

@durable
def check_out(cart: Cart) -> str:
    return getattr(cart.lines["tea"][0], "currency_code", "dropped")

@durable  # NEW
def only_new() -> None: ...  # NEW
"""
OLD = re.sub(r".*# NEW\n", "", NEW)
CART = {"lines": {"tea": [{"amount": 5, "currencyCode": "JPY"}]}}


def test_a_new_field_reaches_the_version_that_keeps_it(site: Site) -> None:
    site.add_fleet()
    site.start(site.project(OLD), site.on_node(1))
    new = site.start(site.project(NEW), site.on_node(2))
    site.wait_for_tool("only_new")
    orders = [{"amount": 5, "currency": "JPY", "cents": 500}, {"amount": 5, "ccy": "JPY"}]
    jobs = [site.client.submit("charge", order=order) for order in orders * 10]
    jobs += [site.client.submit("check_out", cart=CART) for _ in range(10)]
    assert {(job.result(WAIT_S), job.status().attempt) for job in jobs} == {("JPY", 1)}

    new.stop()
    assert site.client.submit("charge", order=orders[0]).result(WAIT_S) == "dropped"
