"""Tools for jobs without a session."""

from pathlib import Path

from snakepit import connect, sleep, step, tool, workflow

DAY_S = 86400


@tool
def mail(to: str, outbox: str = "") -> str:
    print(to)
    if outbox:
        with Path(outbox).open("a") as file:
            file.write(f"{to}\n")
    return to


@tool
def bounce(to: str) -> None:
    raise ValueError(to)


@step
def render(to: str) -> str:
    return to


@workflow
def campaign(to: str, outbox: str = "", days: int = 0) -> str:
    child = connect().submit("mail", to=render(to), outbox=outbox)
    child.result()
    if days:
        sleep(days * DAY_S)
    return child.result()


@workflow
def greet(to: str) -> str:
    welcome = connect().submit("mail", to=to, job_name=f"welcome-{to}")
    sleep(DAY_S)
    return welcome.result()


@workflow
def follow_up(job_id: str) -> str:
    job = connect().job(job_id)
    assert job.status().state == "succeeded"
    sleep(DAY_S)
    return job.result()
