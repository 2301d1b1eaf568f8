"""A transaction refuses a change in place that it would lose, but not other uses of a copy."""

import pytest

from snakepit import errors, testing, tool

START = {"list": [{"done": False}], "dict": {"n": 0}}


def item_before_append(tx):
    tx["list"][0]["done"] = True
    tx.append("list", {"id": 2})


def key_before_assignment(tx):
    tx["dict"]["a"] = 1
    tx["dict"] = {**tx["dict"], "b": 2}


def default(tx):
    tx.get("missing", []).append(1)


def filled_after_assignment(tx):
    items = tx["list"] = []
    items.append(1)


def last_item(tx):
    tx.last("list", 1)[0]["done"] = True


def prompt(tx):
    for history in (tx["list"], tx.last("list", 1)):
        history.insert(0, {"role": "system"})
        history[-1]["cached"] = True
    tx.append("list", {"id": 2})


def changed_item_is_appended(tx):
    item = tx["list"][0]
    item["done"] = True
    tx.append("list", item)


def compared_before_assignment(tx):
    changed = tx["dict"]
    changed["a"] = 1
    if changed != tx["dict"]:
        tx["dict"] = {**changed, "b": 2}


def default_is_assigned(tx):
    items = tx.get("missing", [])
    items.append(1)
    tx["missing"] = items


def buffer_is_reused(tx):
    buffer = [1]
    tx["list"] = buffer
    buffer.clear()


def default_is_not_storable(tx):
    tx["found"] = len(tx.get("missing", [object()]))


@pytest.fixture
def session():
    with testing.connect([tool(name="unused")(lambda: None)]) as client:
        session = client.create_session("s")
        session.transact(lambda tx: tx.update(START))
        yield session


@pytest.mark.parametrize(
    "change", [item_before_append, key_before_assignment, default, filled_after_assignment, last_item]
)
def test_a_lost_change_is_refused(session, change):
    with pytest.raises(errors.Invalid, match=r"test_lost_changes.py:\d+: .* changed but not written"):
        session.transact(change)
    assert dict(session) == START


@pytest.mark.parametrize(
    ("change", "written"),
    [
        (prompt, {"list": [{"done": False}, {"id": 2}]}),
        (changed_item_is_appended, {"list": [{"done": False}, {"done": True}]}),
        (compared_before_assignment, {"dict": {"n": 0, "a": 1, "b": 2}}),
        (default_is_assigned, {"missing": [1]}),
        (buffer_is_reused, {"list": [1]}),
        (default_is_not_storable, {"found": 1}),
    ],
)
def test_other_uses_of_a_copy_commit(session, change, written):
    session.transact(change)
    assert dict(session) == START | written
