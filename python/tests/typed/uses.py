"""Type checkers must refuse exactly the lines that are marked as wrong. Tests also run the right uses."""

from datetime import date
from typing import Any, assert_type

import snakepit
from snakepit import AsyncClient, AsyncJob, CallOptions, CallResult, Client, Job, JobOptions, Session, testing
from tests.typed import tools
from tests.typed.tools import Order, Point

ORDER = Order(day=date(2026, 1, 2))


def right(client: Client) -> None:
    session = client.create_session("sync")
    assert assert_type(client.call(tools.step, session, rate=0.5).value, Point) == Point(0.5)
    assert assert_type(client.call(tools.step, session.id, 0.5).value, Point) == Point(1)
    assert assert_type(client.call(tools.step, session=session, rate=1).value, Point) == Point(2)
    assert assert_type(client.call(tools.move, point=Point(1)).value, Point) == Point(2)
    assert assert_type(client.call(tools.move, None, Point(1), 2).value, Point) == Point(3)
    assert assert_type(client.call(tools.book, session, ORDER).value, list[Order]) == [ORDER]
    assert assert_type(client.call(tools.origin).value, Point) == Point(0)
    assert assert_type(client.call(tools.pay, session, amount=1).value, Point) == Point(1)
    assert assert_type(client.call(tools.refund, session, amount=1).value, Point) == Point(-1)
    assert assert_type(client.call(tools.train, session).value, Point) == Point(2)
    assert assert_type(client.call(tools.claim, session, value={"x": 1}).value, Point) == Point(1)
    # For mypy, this value is `Any`.
    assert client.call(tools.configure, session, {}).value == Point(0)
    assert assert_type(client.call(tools.has_session, session).value, bool)
    assert not assert_type(client.call(tools.has_session).value, bool)
    assert client.call(tools.clash, options=1, pool="a", timeout_s=0).value == (1, "a", 0)
    assert assert_type(client.call(CallOptions(timeout_s=60).bind(tools.origin)).value, Point) == Point(0)

    assert assert_type(list(client.stream(tools.walk, to=2)), list[Point]) == [Point(0), Point(1)]
    assert assert_type(list(client.stream(tools.train, session)), list[int]) == [1]
    assert assert_type(list(client.stream(tools.chunks)), list[Any]) == [1]
    [chunk] = client.stream(tools.fly, session, to=2).chunks()
    assert assert_type(chunk.value, Point) == Point(2)

    assert assert_type(client.submit(tools.walk, to=2), Job[Point]).result() == Point(1)
    assert assert_type(session.submit(tools.hop).result(), Point) == Point(1)
    assert assert_type(session.submit(tools.fly, 3).result(), Point) == Point(3)
    with session.transaction() as transaction:
        job = transaction.submit(JobOptions(job_name="paid").bind(tools.pay), amount=4)
    assert (job.name, assert_type(job.result(), Point)) == ("paid", Point(4))

    by_name: CallResult = client.call("pay", session=session, timeout_s=60, amount=1)
    assert assert_type(by_name.value, Any) == {"x": 1}
    assert assert_type(client.job(job.id).result(), Any) == {"x": 4}
    assert assert_type(client.call(tools.echo, value=1).value, Any) == 1
    assert Client.call(client, "origin").value == {"x": 0}
    session.with_options(consistency="lease").register("y", 1, "float")


async def right_async(client: AsyncClient) -> None:
    session = await client.create_session("async")
    assert assert_type((await client.call(tools.step, session, rate=1)).value, Point) == Point(1)
    assert [assert_type(point, Point) async for point in client.stream(tools.walk, to=1)] == [Point(0)]
    assert await assert_type(await client.submit(tools.origin), AsyncJob[Point]).result() == Point(0)
    assert assert_type(await (await session.submit(tools.train)).result(), Point) == Point(2)
    async with session.transaction() as transaction:
        job = transaction.submit(tools.book, order=ORDER)
    assert assert_type(await job.result(), list[Order]) == [ORDER]


def right_method() -> None:
    with testing.connect(tools.Shop) as client:
        session = client.create_session("s")
        assert assert_type(client.call(tools.Shop().price, session, 2).value, Point) == Point(2)


async def wrong(client: Client, session: Session, other: AsyncClient, update: snakepit.Update) -> None:
    client.call(tools.step, session, rat=0.2)  # wrong
    client.call(tools.step, session, rate="x")  # wrong
    client.call(tools.step, session)  # wrong
    client.call(tools.step, rate=0.2)  # wrong
    client.call(tools.step, session, rate=0.2, timeout_s=1)  # wrong
    client.call(tools.claim, session)  # wrong
    client.call(tools.move, session)  # wrong
    client.call(tools.move, Point(1))  # wrong
    client.call(tools.move, point={"x": 1})  # wrong
    client.call(CallOptions().bind(tools.book), session, order=1)  # wrong
    client.call("step", session, 0.2)  # wrong
    print(client.call(tools.origin).value.y)  # wrong
    client.stream(tools.walk, to="x")  # wrong
    client.stream(tools.step, session, rate=1)  # wrong
    client.submit(tools.refund, session, amount="x")  # wrong
    session.submit(tools.step, rate="x")  # wrong
    snakepit.Transaction().submit(tools.pay)  # wrong
    snakepit.AsyncTransaction().submit(tools.pay)  # wrong
    await other.call(tools.step, "s", rate="x")  # wrong
    await other.session("s").submit(tools.walk)  # wrong
    other.call(tools.origin)  # wrong
    snakepit.connect(consistency="fast")  # wrong
    session.with_options(consistency="fast")  # wrong
    session.register("x", 1, "flaot")  # wrong
    print(update.kind == "value_changed")  # wrong
    print(snakepit.nope)  # wrong
