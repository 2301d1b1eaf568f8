"""Two accounts whose sum is 0: a quick atomic tool, and the same for plain values."""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any

from snakepit import Transaction, tool

# How often each operation occurs. A gift is no call.
KINDS = {"move": 40, "look": 15, "refuse": 10, "close": 5, "renew": 5, "fee": 10, "count": 3, "gift": 2}
REFUSED = "refused"


@tool
def bank(session: Transaction, tag: str) -> Any:
    if tag.startswith("fee"):
        session.add("left", -1)
        session.add("right", 1)
        return None
    return _run(session, tag)


def _run(values: MutableMapping[str, Any], tag: str) -> Any:
    kind, number = tag.split("-")
    left, right = values.get("left", 0), values.get("right", 0)
    if left + right:
        raise AssertionError(f"{tag} has seen two moments: {left} and {right}")
    if kind in ("close", "renew") and "left" in values:
        del values["left"], values["right"]
    if kind in ("move", "refuse", "renew"):
        # Versions and values come back, but seldom together.
        amount = int(number) % 7 - 3
        values["left"], values["right"] = left - amount, right + amount
    if kind == "refuse":
        raise ValueError(f"{REFUSED} with {left}")
    return [left, values.get("gifts")] if kind == "count" else left


def model(state: dict[str, Any], tag: str) -> Any:
    if tag.startswith("gift"):
        state["gifts"] = state.get("gifts", 0) + 1
        return state["gifts"]
    if tag.startswith("fee"):
        state.update(left=state.get("left", 0) - 1, right=state.get("right", 0) + 1)
        return None
    try:
        return _run(dict(state) if tag.startswith("refuse") else state, tag)
    except ValueError as error:
        return str(error)
