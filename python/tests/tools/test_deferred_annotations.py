"""Annotations may name what is defined later, or imported only for type checkers.

That needs `from __future__ import annotations` before Python 3.14, and must work the same without it since.
"""

import sys
import types

import pytest

from snakepit import errors, testing
from snakepit._tools._tool import metadata_of

SOURCE = """
import functools
from dataclasses import dataclass
from typing import TYPE_CHECKING

from snakepit import durable, step, tool
from snakepit_bridge import base_adapter

if TYPE_CHECKING:
    from collections.abc import Iterator
    import vendor
    from snakepit import Transaction

def logged(function):
    @functools.wraps(function)
    def wrapper(*positional, **named):
        return function(*positional, **named)
    return wrapper

@tool
def later(order: Order) -> int:
    return order.count

@tool
def partly_known(order: Order | None, extra: list[vendor.Thing] | None = None) -> vendor.Thing:
    return order.count

@tool
@logged
def decorated(order: Order, extra: vendor.Thing = None) -> int:
    return order.count

class Counter:
    def __call__(self, order: Order, extra: vendor.Thing = None) -> int:
        return order.count

callable_object = tool(name="callable_object")(Counter())
bound = tool(name="bound")(Counter().__call__)

@step
def load(count: int, extra: vendor.Thing = None) -> Order:
    return Order(count)

@durable
def job(session: Transaction, order: Order) -> int:
    session["count"] = load(order.count).count
    return session["count"]

@tool
def stream() -> Iterator[int]:
    return iter([1])

class Bridged(base_adapter.BaseAdapter):
    @base_adapter.tool()
    def add(self, count: int, extra: vendor.Thing): ...

@dataclass
class Order:
    count: int
    note: vendor.Note = None
"""


@pytest.fixture
def module(monkeypatch):
    module = types.ModuleType("deferred_tools")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    header = "" if sys.version_info >= (3, 14) else "from __future__ import annotations"
    exec(header + SOURCE, vars(module))
    return module


@pytest.mark.parametrize("name", ["later", "partly_known", "decorated", "callable_object", "bound", "job"])
def test_arguments_are_converted_and_checked(module, name):
    with testing.connect([getattr(module, name)], typed_results=False) as client:
        session = client.create_session("s")
        assert client.call(name, session, order={"count": 3}).value == 3
        with pytest.raises(errors.SnakepitError, match="count"):
            client.call(name, session, order={"count": "many"})


def test_a_stream_is_recognized(module):
    assert metadata_of(module.stream).supports_streaming


def test_a_bridge_adapter_lists_its_parameters(module):
    [registration] = module.Bridged().get_tools()
    assert [parameter.name for parameter in registration.parameters] == ["count", "extra"]
