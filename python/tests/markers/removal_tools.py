"""Tools that put a marker into everything that they can log. Markers are computed here from their names."""

import contextlib
from collections.abc import Iterator

from snakepit import Session, connect, current_job, step, tool, workflow
from tests.markers.compressed import mark


@tool
def returns(name: str, value: str = "") -> str:
    return mark(name)


@tool
def raises(name: str) -> None:
    raise ValueError(mark(name))


@tool
def streams(name: str) -> Iterator[str]:
    yield mark(name)


@tool
def reads(session: Session) -> None:
    session.get(mark("variable name"))


@tool
def outlives(session: Session) -> str:
    session.delete_session()
    return mark("result after the session's end")


@step(retries=0)
def works(value: str, fails: bool = False) -> str:
    if fails:
        raise ValueError(mark("step error"))
    return mark("step result")


@workflow
def everything(session: Session, value: str) -> str:
    if value == mark("job argument"):
        return current_job().restart(value=mark("restart argument"))
    print(mark("job output"))
    works(mark("step argument"))
    with contextlib.suppress(ValueError):
        works("", fails=True)
    session.submit("returns", name="child result", value=mark("child argument")).result()
    session.ask(mark("question"), by="approver", timeout_s=3600)
    return mark("job result")


@workflow
def parent(session: Session, other: str) -> None:
    connect().submit("returns", other, name="result for another session").result()
