"""A workflow that puts a different marker into every kind of value. Those named `key_…` are secrets."""

import contextlib
import dataclasses
import subprocess

import httpx
import pydantic

from snakepit import RetryLater, Session, connect, current_job, step, tool, workflow
from snakepit.errors import Invalid


def mark(name):
    return f"MARK0{name}0"


@dataclasses.dataclass
class Account:
    login: str = dataclasses.field(repr=False)


class Settings(pydantic.BaseModel):
    shop: pydantic.SecretStr


class Declined(Exception):
    def __init__(self):
        super().__init__(f"{mark('step_error')} password={mark('key_in_message')}")
        self.card = mark("error_attribute")


@step
def takes(session: Session, value: object = None, api_key: str = "") -> str:
    session["of_step"] = mark("step_write")
    return mark("step_result")


@step(retries=1, retry_delay_s=0)
def fails(how: str) -> None:
    if how == "command":
        subprocess.run(["false", mark("key_in_command")], check=True)
    if how == "http":
        request = httpx.Request(
            "GET",
            f"http://shop.test/?shop={mark('key_in_query')}",
            headers={"X-Shop": mark("key_in_request")},
        )
        httpx.Response(503, text=mark("error_response"), request=request).raise_for_status()
    if how == "later":
        raise RetryLater(3600) from ValueError(f"token={mark('key_in_cause')}")
    raise Declined


@step
def emits(session: Session) -> None:
    session.emit("parts", mark("part"))


@tool
def answers(value: str) -> str:
    return value.replace("argument", "result")


@workflow
def everything(session: Session, value: str, ending: str) -> str:
    if value == mark("job_argument"):
        return current_job().restart(value=mark("restart_argument"), ending=ending)
    takes(session, mark("step_argument"), api_key=mark("key_in_parameter"))
    takes(session, {"Authorization": mark("key_in_headers"), "db": f"redis://:{mark('key_in_url')}@db"})
    takes(session, Account(mark("key_without_repr")))
    # Release 0.6.0 rejects these, and should get far enough to show its leaks.
    with contextlib.suppress(Invalid):
        takes(session, pydantic.SecretStr(mark("key_in_secret_str")))
        takes(session, Settings(shop=mark("key_in_settings")))
    for how in ("own", "command", "http"):
        with contextlib.suppress(Declined, subprocess.CalledProcessError, httpx.HTTPError):
            fails(how)
    # Releases before 0.10.0 can't emit.
    with contextlib.suppress(AttributeError):
        emits(session)
    takes(session, session.get("guarded", None))
    session["written"] = mark("write")
    session.wait_for("signal", timeout_s=3600)
    session.submit("answers", job_name="child", value=mark("child_argument")).result()
    connect().call(answers, session.id, value=mark("call_argument"))
    if ending == "fails":
        raise ValueError(f"{mark('job_error')} secret={mark('key_in_job_error')}")
    if ending == "polls":
        session["polling"] = True
        fails("later")
    session.ask(
        mark("open_question" if ending == "asks" else "closed_question"), by="approver", timeout_s=3600
    )
    return mark("job_result")
