"""Steps that change their tool's transaction."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from snakepit import AsyncTransaction, Transaction, current_job, errors, step, testing
from tests.tools.test_steps import _forget_warnings, marks, postpone_once, result_of  # noqa: F401


def test_a_replay_repeats_every_kind_of_operation_once() -> None:
    runs = []

    def mail() -> str:
        return "sent"

    def run(session: Transaction) -> str:
        @step(each_call=False)
        def charge() -> str:
            runs.append(1)
            session["status"] = b"\n\xff"
            session.add("total", 5)
            session.add("attempt", 10)
            session.extend("log", ["a", b"b"], keep_last=3)
            del session["cart"]
            return session.submit("mail").name

        session["attempt"] = session["status"] = current_job().attempt
        session.append("log", "start")
        name = step(charge, name="outer")()
        assert charge() == name
        postpone_once()
        return name

    with testing.connect([run, mail]) as client:
        session = client.create_session("s")
        session.transact(lambda it: it.update({"total": 1, "log": ["old"], "cart": 1}))
        assert session.job(session.submit("run").result()).result() == "sent"
        assert dict(session) == {"status": b"\n\xff", "total": 6, "attempt": 12, "log": ["start", "a", b"b"]}
        assert runs == [1]


@pytest.mark.parametrize("reader", ["step", "tool", "whole session"])
@pytest.mark.parametrize("when", ["before the replay", "after the replay"])
def test_a_concurrent_update_is_never_lost(reader: str, when: str, caplog: pytest.LogCaptureFixture) -> None:
    runs = []

    async def run(session: AsyncTransaction) -> None:
        if reader == "whole session":
            await session.names()
        stock = None if reader == "step" else await session.get("stock")

        @step
        async def reserve() -> None:
            runs.append(1)
            session["stock"] = (stock or await session.get("stock")) - 1

        await reserve()
        if len(runs) == 1 and current_job().attempt == (1 if when == "before the replay" else 2):
            outside.add("stock", 100)
        postpone_once()

    with testing.connect([run]) as client:
        outside = client.create_session("s")
        outside["stock"] = 10
        outside.submit("run").result()
        assert (outside["stock"], len(runs)) == (109, 2)
    assert "reserve changes its tool's transaction and runs again" in caplog.text


def test_steps_that_replay_in_another_order_keep_both_updates() -> None:
    def run(session: Transaction) -> list[str]:
        @step
        def add(item: str) -> None:
            session["cart"] = [*session.get("cart", []), item]

        for item in "ab" if current_job().attempt == 1 else "ba":
            add(item)
        postpone_once()
        return sorted(session["cart"])

    assert result_of(run) == ["a", "b"]


def test_a_generator_replays_its_operations_between_its_items() -> None:
    def run(session: Transaction) -> list[object]:
        @step
        def letters() -> Iterator[str]:
            for letter in "ab":
                session.append("log", current_job().attempt)
                yield letter
            session.append("log", "end")

        for letter in letters():
            session.append("log", letter)
        postpone_once()
        return session["log"]

    assert result_of(run) == [1, "a", 1, "b", "end"]


@pytest.mark.parametrize("is_new", [True, False])
def test_a_write_without_a_known_author_is_never_lost(is_new: bool, marks: dict[int, bool]) -> None:  # noqa: F811
    marks.update({1: is_new, 2: is_new})

    def run(session: Transaction) -> list[str]:
        # Nobody looks at the thread's exception.
        step(lambda: bool(threads.submit(session.append, "facts", "a").exception()), name="remember")()
        postpone_once()
        return session["facts"]

    with ThreadPoolExecutor() as threads:
        if is_new:
            with pytest.raises(errors.ToolError, match="can't write to its transaction while a step runs"):
                result_of(run)
        else:
            assert result_of(run) == ["a"]
