"""Further tools for the TypeScript programs."""

import time
from collections.abc import Iterator
from pathlib import Path

from snakepit import current_job, durable, tool
from tests.support.waiting import WAIT_S, wait_until


@tool
def hang(path: str) -> None:
    with open(path, "a") as file:
        file.write("ran")
    time.sleep(WAIT_S)


@durable(retries=1, retry_delay_s=0)
def stumble(until: str) -> Iterator[int]:
    """Its first attempt fails once a file exists."""
    yield current_job().attempt
    wait_until(Path(until).exists)
    assert current_job().attempt > 1


@durable(serial=True, retries=1)
def greet_in_turn() -> Iterator[str]:
    yield "hello"
