"""Programs for releases with jobs: retries, transactions and generators."""

from snakepit import Session, Transaction, current_job, durable

retried = durable(retries=1, retry_delay_s=0)


def fail_once():
    if current_job().attempt == 1:
        raise ConnectionError


@retried
def plain_retry(session: Session):
    session.append("attempts", current_job().attempt)
    fail_once()
    return session["attempts"]


@retried
def atomic_retry(session: Transaction):
    session.append("attempts", current_job().attempt)
    fail_once()
    return session["attempts"]


@retried
def final_error():
    error = ValueError() if current_job().attempt == 1 else KeyError()
    error.retry = False
    raise error


@durable
def last_item():
    yield "a"
    yield "b"
