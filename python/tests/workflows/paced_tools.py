"""Workflows with short waits. Each returns its number of attempts, apart from the first two."""

import asyncio

from snakepit import RetryLater, Session, current_job, sleep, step, tool, workflow


@step
def attempt():
    """The first call uses up the two attempts that always suspend."""
    if current_job().attempt < 3:
        raise RetryLater(0.2)
    return current_job().attempt - 2


@workflow
def paced(seconds: float = 0.02, rounds: int = 5) -> int:
    attempt()
    for _ in range(rounds):
        sleep(seconds)
    return attempt()


@workflow(rate="100/s")
def limited() -> int:
    return paced(0.9, 2)


@workflow
async def paced_async() -> int:
    attempt()
    await asyncio.gather(asyncio.sleep(0.02), asyncio.sleep(0.3))
    return attempt()


@workflow
def backs_off() -> int:
    failures = [OSError(), RetryLater(0.2)]

    @step(retries=1, retry_delay_s=0.2, ignore=["failures"])
    def flaky(failures):
        if (failure := next(failures, None)) and current_job().attempt == 3:
            raise failure

    attempt()
    flaky(iter(failures))
    return attempt()


@workflow
def stays(session: Session) -> int:
    """It gives up before its attempt is too old to wait."""
    attempt()
    session["began"] = True
    for _ in range(40):
        sleep(0.5)
        if attempt() > 1:
            break
    return attempt()


@tool
def ping() -> None:
    pass
