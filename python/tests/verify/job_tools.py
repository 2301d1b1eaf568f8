"""A tool whose job has each kind of event."""

import time

from snakepit import Session, Transaction, current_job, durable, step, workflow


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


@workflow
def ask_and_delegate(session: Session) -> int:
    answer = session.ask({"data": "é"}, by="*", timeout_s=3600)
    return session.submit("fail_once", retries=1, retry_delay_s=0.05, data=answer.value).result()
