"""Transactions without a node. `test_shared_sessions.py` uses a cluster."""

import pytest

from snakepit import Transaction, errors


def pay(session, amount):
    if session["purse"] < amount:
        raise ValueError("not enough money")
    session["purse"] -= amount
    session.add("bank", amount)
    return session["purse"]


def test_a_function_is_tested_without_a_node():
    session = Transaction({"purse": 5, "bank": 0})
    assert pay(session, 2) == 3
    assert dict(session) == {"purse": 3, "bank": 2}
    with pytest.raises(ValueError, match="not enough"):
        pay(session, 9)


def test_it_is_a_mapping():
    session = Transaction({"a": 1})
    session["b"] = [1, 2]
    assert session.setdefault("a", 7) == 1
    assert session.setdefault("c", 7) == 7
    assert session.pop("a") == 1
    assert "a" not in session
    session.update({"d": None, "e": "x"})
    assert session.update("n", lambda n: n + 1, default=0) == 1
    assert dict(session.items()) == {"b": [1, 2], "c": 7, "d": None, "e": "x", "n": 1}
    assert len(session) == 5
    session.v.f = 2
    assert session.v.f == 2
    with pytest.raises(KeyError):
        session["a"]
    with pytest.raises(errors.VariableNotFoundError):
        del session["a"]


def test_values_are_copies():
    items = [1]
    session = Transaction({"a": items})
    session["a"].append(2)
    session["b"] = items
    items.append(3)
    assert session["a"] == session["b"] == [1]


def test_small_changes_of_one_variable_are_combined():
    session = Transaction({"n": 1, "l": [1]})
    session.add("n", 2)
    session.add("n", 0.5)
    session.append("l", 2)
    session.extend("l", [3, {"x": 4}])
    session.append("new", "first")
    session.add("sum", 3)
    assert session.get_many("n", "l", "new", "sum") == {
        "n": 3.5,
        "l": [1, 2, 3, {"x": 4}],
        "new": ["first"],
        "sum": 3,
    }
    session["l"] = []
    session.append("l", 5)
    assert session["l"] == [5]
    del session["n"]
    session.add("n", 4)
    assert session["n"] == 4
    with pytest.raises(errors.Invalid, match="variable new is a list"):
        session.add("new", 1)
    for amount in (True, "1", [1], None):
        with pytest.raises(errors.Invalid, match="only a number"):
            session.add("n", amount)


def test_changes_become_one_request():
    session = Transaction({"a": 1, "b": 2})
    session["c"] = 1
    del session["c"]
    del session["a"]
    session["a"] = 3
    session.add("b", 1)
    request = session._draft.request()
    assert [(change.name, change.WhichOneof("change")) for change in request.changes] == [
        ("a", "delete"),
        ("a", "set"),
        ("b", "add"),
    ]
    assert request.changes[2].written_at.startswith("test_transaction.py:")
    assert Transaction({"a": 1})._draft.request() is None


def test_lists_are_shortened_and_read_from_their_end():
    session = Transaction({"l": [1, 2, 3], "n": 1})
    session.append("l", b"\x00\xff", keep_last=3)
    session.append("l", 5)
    assert session["l"] == [2, 3, b"\x00\xff", 5]
    assert session.last("l", 2) == [b"\x00\xff", 5]
    session.keep_last("missing", 2)
    assert "missing" not in session
    assert session.last("missing", 2) == session.last("l", 0) == []
    assert session.get_many("n", "missing", default=0) == {"n": 1, "missing": 0}
    with pytest.raises(errors.Invalid, match="not a list"):
        session.last("n", 1)
    for count in (-1, 1.5, True):
        with pytest.raises(errors.Invalid, match="number of items to keep"):
            session.keep_last("l", count)


@pytest.mark.parametrize("value", ["ab", {"a": 1}, b"ab", True, None])
def test_other_values_are_neither_lists_nor_numbers(value):
    for change in (Transaction.append, Transaction.add):
        session = Transaction({"stored": value})
        session["set"] = value
        with pytest.raises(errors.Invalid, match="is not a"):
            change(session, "set", 1)
        change(session, "stored", 1)
        with pytest.raises(errors.Invalid, match="is not a"):
            session["stored"]


def test_a_transaction_adds_one_by_default() -> None:
    transaction = Transaction({"visits": 4})
    transaction.add("visits")
    assert transaction["visits"] == 5
