"""Jobs that reach other sessions with a client of their own, and then need a second attempt."""

from snakepit import RetryLater, connect, connect_async, current_job, durable, sleep, step, tool, workflow

on_import = connect()


@tool
def mail(to: str) -> None:
    pass


@tool
def count_visits(target: str) -> None:
    on_import.session(target).add("visits")
    with connect() as client:
        client.session(target).add("visits")


def send(how: str, target: str | None) -> None:
    with connect() as client:
        getattr(client, how)("mail", target, to="ada@example.com")


@step
async def send_async(how: str, target: str | None) -> None:
    async with connect_async() as client:
        await getattr(client, how)("mail", target, to="ada@example.com")


@workflow
def in_function(how: str, target: str | None) -> None:
    if how:
        send(how, target)
        current_job().restart(how="", target=None)


@workflow
def in_step(how: str, target: str | None) -> None:
    step(send)(how, target)
    sleep(0.01)


@durable(retries=1, retry_delay_s=0)
def in_durable(how: str, target: str | None) -> None:
    if current_job().attempt == 1:
        send(how, target)
        raise RetryLater(0)


@durable
async def in_async_step(how: str, target: str | None) -> None:
    await send_async(how, target)
    if current_job().attempt == 1:
        raise RetryLater(0)
