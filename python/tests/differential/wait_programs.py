"""Programs for releases with `wait_for`. In their session, `approved` was "please", and staff wrote False."""

import contextlib

from snakepit import Session, Transaction, current_job, durable, step

# Long enough to suspend the first attempt on a busy machine.
SLEEP_S = 5


def ask(session):
    return session.wait_for("approved", by="staff-*", timeout_s=0, default=None)


@durable
def denial(session: Session):
    return ask(session)


@durable
def repeated_wait(session: Transaction):
    return [ask(session) is not None for _ in range(2)]


@durable
def wait_after_pop(session: Transaction):
    ask(session)
    session.pop("approved")
    return ask(session) is not None


@durable
def cleanup_during_wait(session: Session):
    try:
        try:
            session.wait_for("never", timeout_s=SLEEP_S, default=None)
        finally:
            session.setdefault("first cleanup", current_job().attempt)
            step(lambda: None, name="unlock")()
    except Exception:
        session["refunded"] = True
        raise
    return [session["first cleanup"], "refunded" in session]


@durable
def swallowed_wait(session: Session):
    with contextlib.suppress(BaseException):
        session.wait_for("never", timeout_s=SLEEP_S, default=None)
    return session.setdefault("paid early", current_job().attempt == 1)
