"""Tools that move a marker between sessions in every way, and that emit one in every state of a job."""

import asyncio
import contextlib
import time
from collections.abc import Iterator

from snakepit import Session, Transaction, connect, current_job, durable, step, tool, workflow
from snakepit.errors import Denied, SnakepitError, ToolError
from tests.markers.value_tools import mark


@tool
def report(session: Session, note: str = "") -> dict:
    return {"documents": [session["document"]], "count": 1}


@tool
def complain(session: Session) -> None:
    raise ValueError(session["document"])


@tool
def ignore(value: object = None) -> None:
    pass


@step
def peek(sources: list[str], fails: bool = False) -> list[str]:
    documents = [connect().session(source)["document"] for source in sources]
    if fails:
        raise ValueError(documents)
    return documents


@step
def takes(value: object) -> int:
    return 1


def fetch(source: str, how: str) -> object:
    session = connect().session(source)
    try:
        if how == "result":
            return session.submit("report").result()
        if how == "status":
            job = session.submit("report")
            job.result()
            return job.status().value
        if how == "call":
            return connect().call("report", source)
        if how == "job_error":
            return session.submit("complain").result()
        return peek([source], fails=how == "step_error")
    except Exception as error:
        return str(error)


WAYS_IN = ("result", "status", "call", "job_error", "step", "step_error")


@workflow
def pull(session: Session, source: str, may_send: bool = True) -> bool:
    """Returns whether each way has given the marker, in a replay."""
    values = [fetch(source, how) for how in WAYS_IN if may_send or how.startswith("step")]
    takes(values)
    if may_send:
        connect().call("ignore", source, value=values)
        connect().session(source).submit("ignore", value=values).result()
    session.ask("go on?", by="*", timeout_s=3600)
    return all(mark("sealed") in str(value) for value in values)


@workflow
def nightly(session: Session, sources: list[str], policy: str) -> int:
    caught = BaseException if policy == "catches all" else SnakepitError
    total = 0
    for source in sources:
        if policy == "no value":
            total += connect().session(source).submit("ignore").result() or 1
            continue
        if policy == "child":
            with contextlib.suppress(ToolError):
                total += session.submit("count_of", source=source).result()
            continue
        try:
            job = connect().session(source).submit("ignore" if policy == "status" else "report")
            job.result()
            total += job.status().error is None if policy == "status" else 1
        except caught:
            session["fallback"] = policy
    session.ask("go on?", by="*", timeout_s=3600)
    return total


@workflow
def count_of(source: str) -> int:
    return connect().session(source).submit("report").result()["count"]


@step(retries=1, retry_delay_s=0)
def send_export(source: str) -> None:
    document = connect().session(source).export()
    if source not in _failed_exports:
        _failed_exports.add(source)
        raise ConnectionError(document)


_failed_exports: set[str] = set()


@step
def erase(subject: str) -> None:
    connect().erase_subject(subject)


@workflow
def forget(session: Session, source: str, subject: str) -> str:
    send_export(source)
    session.ask("erase?", by="*", timeout_s=3600)
    erase(subject)
    session.wait_for("confirm", timeout_s=3600)
    return "confirmed"


@workflow
def fails_with_its_child(source: str) -> None:
    connect().session(source).submit("complain").result()


@workflow
def fails_in_a_later_step(source: str) -> None:
    step(lambda documents: int(documents[0]), name="parse", retries=0)(peek([source]))


@workflow
def gather(session: Session, sources: list[str]) -> int:
    count = len(peek(sources))
    session.ask("go on?", by="*", timeout_s=3600)
    return count


def stumble(source: str, how: str) -> None:
    """The source has a job named `failed`."""
    session, job = connect().session(source), connect().job(f"failed@{source}")
    match how:
        case "job":
            job.result()
        case "call":
            connect().call("complain", source)
        case "wrapped":
            try:
                job.result()
            except ToolError as error:
                raise RuntimeError(f"no report: {error}") from None
        case "quoted":
            int(session["document"])
        case "own refusal":
            raise Denied(session["document"])
        case "step":
            peek([source], fails=True)
        case "replayed":
            int(peek([source])[0])
        case "variable name":
            session[session["document"]]
        case "job name":
            session.job(session["document"]).status()


WAYS_TO_FAIL = ("job", "wrapped", "quoted", "own refusal", "step", "replayed", "variable name", "job name")


@tool
def stumble_in_call(source: str, how: str) -> None:
    stumble(source, how)


@tool
async def stumble_in_task(source: str, how: str) -> None:
    await asyncio.to_thread(stumble, source, how)


@durable(retries=1, retry_delay_s=0)
def stumble_in_job(source: str, how: str) -> None:
    stumble(source, how)


@step
def keep(source: str, how: str) -> object:
    connect().session(source).add("runs", 1)
    return fetch(source, how)


@step
def peek_lazily(source: str) -> Iterator[str]:
    yield connect().session(source)["document"]


@step(retries=0)
def peek_inside(source: str) -> list[str]:
    """Only the second attempt stores this step, which then has the value from a replay alone."""
    documents = peek([source])
    if current_job().attempt == 1:
        raise ConnectionError
    return documents


@durable(retries=0, serial=False)
def collect(session: Transaction, source: str, ways: list[str]) -> bool:
    """Fails until `go` is set. Returns whether each step has given the marker."""

    @step
    def peek_and_count() -> str:
        session["peeks"] = 1
        return connect().session(source)["document"]

    values = [keep(source, how) for how in ways]
    values += [list(peek_lazily(source)), peek_and_count()]
    session["go"]
    return all(mark("sealed") in str(value) for value in values)


@durable(retries=1, retry_delay_s=0)
def collect_nested(session: Session, source: str, deletes: bool = False) -> int:
    try:
        return len(peek_inside(source))
    except ConnectionError:
        if deletes:
            connect().session(source).delete_session()
        raise


@durable(retries=0)
def falls_back(session: Session, source: str, keeps_value: bool) -> None:
    try:
        peek([source]) if keeps_value else send_nothing(source)
    except SnakepitError:
        with contextlib.suppress(SnakepitError):
            fall_back(session)
    session["go"]


@step
def fall_back(session: Session) -> None:
    session["fallback"] = True


@step
def send_nothing(source: str) -> None:
    connect().session(source).export()


WAYS_OUT = ("set", "update", "register", "append", "transact", "program", "submit", "call")


def send(session: Session, target: str, how: str) -> None:
    other, value = connect().session(target), session["document"]
    match how:
        case "set":
            other["copy"] = value
        case "update":
            other.update({"copy": value, "document": value})
        case "register":
            other.register("registered", value)
        case "append":
            other.append("copies", value)
        case "transact":
            other.transact(lambda transaction: transaction.update({"copy": value}))
        case "program":
            other.programs.put("copy", value)
        case "submit":
            other.submit("ignore", value=value)
        case "call":
            connect().call("ignore", target, value=value)
        case "metadata":
            connect().create_session(f"copy-{target}", metadata={"note": value})
        case "import":
            connect().import_session({**other.export(), "metadata": {"note": value}}, f"copy-{target}")
        case "add":
            other.add("count", 1)


@tool
def push_in_call(session: Session, target: str, how: str) -> None:
    send(session, target, how)


@durable(retries=2)
def push_in_job(session: Session, target: str, how: str) -> None:
    send(session, target, how)


@workflow
def push_in_step(session: Session, target: str, how: str) -> None:
    step(send)(session, target, how)


@durable(serial=False, retries=3)
def counts(session: Transaction) -> int:
    session.add("tokens", 120)
    return current_job().attempt


@workflow
def counts_and_replays(session: Session) -> float:
    total = session.add("tokens", 0.5)
    session.ask("go on?", by="*", timeout_s=3600)
    return total


@step(retries=0)
def investigate(session: Session, ending: str) -> None:
    session.emit("notes", mark("draft_text"))
    session.emit("notes", {"verdict": mark("draft_data")})
    while "go" not in session:
        time.sleep(0.02)
    if ending == "failed":
        raise ValueError("no verdict")


@workflow
def claim(session: Session, ending: str) -> None:
    investigate(session, ending)
    if ending == "waiting":
        session.ask("go on?", by="*", timeout_s=3600)
