"""Tools whose jobs meet an erasure."""

from __future__ import annotations

from snakepit import Session, connect, durable, step, tool, workflow


@tool
def echo(text: str = "") -> str:
    return text


@durable
def fail() -> None:
    raise ValueError("secret")


@durable
def erase_own(subject: str) -> str:
    connect().erase_subject(subject)
    return "secret"


@workflow
def ask(session: Session) -> bool:
    return bool(session.ask("secret?", by="*", timeout_s=3600))


@step
def read(session_id: str, erased: str = "") -> str:
    value = connect().session(session_id)["x"]
    if erased:
        connect().erase_subject(erased)
    return value


@workflow
def report(session: Session, source: str, erased: str = "") -> str:
    value = read(source, erased)
    session.wait_for("go", timeout_s=3600)
    return value


@durable
def report_in_steps(session: Session, source: str, erased: str = "") -> str:
    value = read(source, erased)
    session.wait_for("go", timeout_s=3600)
    return value
