"""The checker of histories accepts right ones, and rejects wrong ones."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cluster.serializable import Commit, NotSerializableError, Operation, State, check


def read(state: State) -> Any:
    return [state.get("a", 0), state.get("b", 0)]


def increase(state: State) -> Any:
    state["a"] = state["b"] = state.get("a", 0) + 1
    return state["a"]


def book(seat: str) -> Any:
    return lambda state: not state and not state.update({seat: 1})


def done(name: str, model: Any, began: float, ended: float, *answers: Any) -> Operation:
    return Operation(name, model, began, ended, "answered", list(answers))


ONE, TWO = {"a": 1, "b": 1}, {"a": 2, "b": 2}
FIRST = done("w", increase, 1, 4, 1)
LOG = [Commit("w", ONE)]


def test_right_histories() -> None:
    check([FIRST, done("old", read, 3, 9, [0, 0]), done("new", read, 2, 3.5, [1, 1])], LOG)
    check([FIRST, done("v", increase, 0, 2, 2, 2)], [*LOG, Commit("v", TWO)])
    check([Operation("w", increase, 1), Operation("lost", increase, 1), done("r", read, 8, 9, [0, 0])], LOG)
    check([FIRST, Operation("refused", increase, 1, 2, "failed")], LOG)


@pytest.mark.parametrize(
    ("operations", "commits", "problem"),
    [
        pytest.param([FIRST], [], "no moment", id="lost write"),
        pytest.param([], LOG, "nobody has asked", id="invented write"),
        pytest.param([FIRST], [*LOG, Commit("w", TWO)], "twice", id="doubled write"),
        pytest.param([Operation("w", increase, 1, 2, "failed")], LOG, "failed, but", id="failed write"),
        pytest.param([FIRST], [Commit("w", {"a": 1})], "but began", id="half of a write"),
        pytest.param(
            [FIRST, done("v", increase, 1, 4, 1)], [*LOG, Commit("v", ONE)], "but began", id="lost update"
        ),
        pytest.param([FIRST, done("r", read, 5, 6, [0, 0])], LOG, "no moment", id="stale read"),
        pytest.param([FIRST, done("r", read, 2, 3, [0, 1])], LOG, "no moment", id="two moments"),
        pytest.param([FIRST, done("r", read, 0, 0.5, [1, 1])], LOG, "before one", id="read of the future"),
        pytest.param(
            [FIRST, done("r", read, 2, 2.5, [1, 1]), done("s", read, 3, 3.5, [0, 0])],
            LOG,
            "no moment",
            id="reads go back",
        ),
        pytest.param(
            [FIRST, done("v", increase, 0, 0.5, 2)], [*LOG, Commit("v", TWO)], "before one", id="wrong order"
        ),
        pytest.param(
            [done("w", increase, 1, 4, 1, "no money")], LOG, "but began", id="two answers for a key"
        ),
        pytest.param(
            [done("x", book("x"), 1, 4, True), done("y", book("y"), 1, 4, True)],
            [Commit("x", {"x": 1}), Commit("y", {"x": 1, "y": 1})],
            "but began",
            id="phantom",
        ),
    ],
)
def test_wrong_histories(operations: list[Operation], commits: list[Commit], problem: str) -> None:
    with pytest.raises(NotSerializableError, match=problem):
        check(operations, commits)
