"""A tool whose job has each kind of event."""

import time

from snakepit import Transaction, current_job, durable, step


@step
def size_of(data: bytes) -> int:
    return len(data)


@durable(rate="100/s")
def fail_once(session: Transaction, data: bytes) -> int:
    if current_job().attempt == 1:
        raise ValueError("the first attempt fails")
    session["size"] = size_of(data)
    return len(data)


@durable
def until_asked() -> None:
    while not current_job().stopped:
        time.sleep(0.01)
