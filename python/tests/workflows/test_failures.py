"""A workflow gets a step's exception from the journal, even on its first run."""

import collections
import dataclasses
import http.client
import importlib
import json
import subprocess
import sys
import threading
import time
import types
import urllib.error
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from zoneinfo import ZoneInfo

import httpx
import pydantic
import pytest

from snakepit import step, testing, workflow
from snakepit.errors import Denied, Invalid, ToolError, VariableNotFoundError
from snakepit.worker._workflows._outcomes import exception_of, failure
from tests.tools import test_steps
from tests.workflows.programs import Declined

marks = test_steps.marks


class GaveUp(Exception):
    pass


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    amount: int


class NeedsItsLock(Exception):
    def __init__(self):
        self.lock = threading.Lock()
        self.status = 503

    def __str__(self):
        return f"locked: {self.lock.locked()}"


def replayed(error):
    rebuilt = exception_of(failure(error, with_traceback=True).value)
    assert isinstance(rebuilt, type(error))
    return rebuilt


@pytest.mark.parametrize(
    ("error", "attributes"),
    [
        (Declined(code=(7, b"x")), "code args"),
        (ValueError("LINE 3: see https://shop.test/?id=5"), "args"),
        (KeyError("name\n"), "args"),
        (ValueError("bad", {"sizes": [1, 2]}, Decimal(1)), "args"),
        (FileNotFoundError(2, "missing", "a.txt"), "errno filename args"),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"), "reason start"),
        (json.JSONDecodeError("bad", "{", 1), "pos"),
        (subprocess.CalledProcessError(3, ["ls"], b"out"), "returncode output"),
        (KeyError("token:42"), "args"),
        (ValueError("Invalid token: expired"), "args"),
        (ValueError({"password": ["too short"]}), "args"),
        (SystemExit(2), "code"),
        (Frozen(5), "amount"),
        (NeedsItsLock(), "status"),
        (Denied("no", hint="ask"), "hint maybe_done"),
        (VariableNotFoundError("x"), "message"),
        (ToolError("ValueError", "bad", "trace"), "type traceback"),
    ],
)
def test_an_exception_keeps_its_class_message_and_attributes(error, attributes):
    rebuilt = replayed(error)
    assert str(rebuilt) == str(error)
    for name in attributes.split():
        assert getattr(rebuilt, name) == getattr(error, name)


class Customer(pydantic.BaseModel):
    name: str
    key: pydantic.SecretStr | None = None
    card: str = pydantic.Field("", exclude=True, repr=False)
    _login: str = ""


@pytest.mark.parametrize("kind", [GaveUp, subprocess.SubprocessError])
def test_hidden_fields_of_attributes_are_not_stored(kind):
    error = kind("no")
    error.details = Customer(name="Ann", card="hunter2")
    error.details._login = "hunter2"
    error.errors = [Customer(name="Bob", key="hunter2")] if kind is GaveUp else []
    assert b"hunter2" not in failure(error).value.data
    rebuilt = replayed(error)
    assert (rebuilt.details.name, len(rebuilt.errors)) == ("Ann", len(error.errors))
    with pytest.raises(Invalid, match=r"Customer\.card was neither sent nor stored"):
        _ = rebuilt.details.card


@pytest.mark.parametrize("kind", [GaveUp, subprocess.SubprocessError])
def test_attributes_arrive_like_the_results_of_steps(kind):
    error = kind("no")
    due = datetime(2027, 3, 13, 9, tzinfo=ZoneInfo("America/New_York"))
    error.details = {"due": due, "file": Path("a"), "raw": {"__snakepit_class__": "decimal:Decimal"}}
    details = replayed(error).details
    assert (details, details["due"].tzinfo) == (error.details, due.tzinfo)


def test_an_earlier_job_gets_attributes_from_snapshots(marks):
    marks[1] = False

    @step(retries=0)
    def fail():
        raise Declined(code=(Path("a"), Decimal(1)))

    @workflow
    def run():
        with pytest.raises(Declined) as caught:
            fail()
        return caught.value.code == ("a", Decimal(1))

    with testing.connect([run]) as client:
        assert client.submit("run").result()


def test_groups_and_causes_are_kept():
    member = ValueError("outer")
    member.__cause__ = Declined(code=1)
    assert replayed(ExceptionGroup("both", [member, OSError()])).exceptions[0].__cause__.code == 1


def test_a_local_class_becomes_its_base():
    class Local(LookupError):
        pass

    copy = exception_of(failure(Local("x")).value)
    assert type(copy) is LookupError
    assert "hint: catch LookupError" in copy.__notes__[-1]


@pytest.mark.parametrize("kind", [NeedsItsLock, subprocess.SubprocessError])
def test_one_odd_item_does_not_remove_an_attribute(kind):
    error = kind()
    error.details = {"code": 11000, "keys": [{"id": object()}]}
    assert replayed(error).details == {"code": 11000, "keys": [{"id": "***"}]}


def test_a_validation_error_keeps_its_details():
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(list[pydantic.PositiveInt]).validate_python([0, "x"])
    expected = [problem | {"input": "***"} for problem in caught.value.errors(include_url=False)]
    assert replayed(caught.value).errors(include_url=False) == expected


@pytest.mark.parametrize(
    "error",
    [
        ValueError("redis://:hunter2@db is down"),
        ValueError({"Authorization": "hunter2"}),
        FileNotFoundError(2, "missing", "ftp://ann:hunter2@host"),
        ValueError("Invalid token: hunter2"),
        ValueError("{'password': ['a', 'hunter2']}"),
        ToolError("HTTPError", "bad", "for url: /?shop=hunter2"),
        Denied("password=hunter2"),
        ValueError("bad: [{'msg': 'Too short', 'input': 'hunter2'}]"),
        ValueError("Failed validating\n\nOn instance['a']:\n    {'n': 1,\n     'pin': 'hunter2'}"),
        http.client.InvalidURL("URL can't contain control characters. '/?q=a b&k=hunter2' (found ' ')"),
        RuntimeError("failed", subprocess.CalledProcessError(1, ["mysql", "-phunter2"])),
        UnicodeEncodeError("ascii", "hunter2é", 7, 8, "bad"),
        json.JSONDecodeError("bad", "hunter2", 1),
        subprocess.CalledProcessError(1, ["mysql", "-phunter2"], stderr="password: hunter2"),
        subprocess.CalledProcessError(1, ("mysql", "-phunter2")),
        subprocess.CalledProcessError(1, "PIN=hunter2 pay"),
        subprocess.CalledProcessError(1, "pay 'hunter2'"),
        subprocess.CalledProcessError(1, ["pay hunter2"]),
        subprocess.TimeoutExpired("'pay' hunter2", 1),
        GaveUp(f"after 3 tries: {subprocess.CalledProcessError(1, ['mysql', '-phunter2'])}"),
        subprocess.CalledProcessError(1, b"pay hunter2"),
        RuntimeError("Command ['mysql', '-phunter2'] returned non-zero exit status 1."),  # Python 3.15
        subprocess.TimeoutExpired("pay \\\n'hunter2'", 1),
        ExceptionGroup("token=hunter2", [KeyError("token=hunter2")]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_secrets_and_inputs_are_not_stored(error):
    error.add_note("api_key=hunter2")
    assert "hunter2" not in repr(failure(error, with_traceback=True).value)
    replayed(error)


def test_only_the_programs_own_classes_keep_all_attributes():
    attributes = {"token": "t0ken", "sent": {"pin": 1234, "to": "ann"}, "decline_code": "stolen", "tries": 3}
    own, foreign = NeedsItsLock(), subprocess.SubprocessError("can't pay ann")
    for error in (own, foreign):
        vars(error).update(attributes)
    assert vars(replayed(own)).items() >= attributes.items()
    assert vars(replayed(foreign)).items() >= (attributes | {"token": "***", "sent": {"to": "ann"}}).items()


def test_the_programs_own_descriptions_are_kept():
    error = NeedsItsLock()
    error.message = error.filename = "Invalid token: expired"
    assert replayed(error).message == replayed(error).filename == error.message
    problems = {"password": ["At least 8 characters."], "token": "ETH"}
    assert replayed(ValueError(problems | {"secret": "hunter2"})).args == (problems | {"secret": "***"},)


def test_a_failed_bulk_write_keeps_its_labels_but_not_its_documents():
    # The layout of pymongo's BulkWriteError, on an installed class.
    details = {"writeErrors": [{"code": 11000, "op": {"pin": "hunter2"}}]}
    error = subprocess.SubprocessError(f"batch op errors occurred, full error: {details}")
    vars(error).update(details=details, _error_labels={"RetryableWriteError"})
    assert b"hunter2" not in failure(error).value.data
    assert replayed(error)._error_labels == error._error_labels


def test_response_objects_and_lazy_strings_are_readable():
    error = subprocess.SubprocessError()
    error.message = collections.UserString("Too fast")
    error.response = types.SimpleNamespace(
        _status=429,
        headers={"Retry-After": "7", "Set-Cookie": "hunter2"},
        data={"error": {"code": "busy"}},
        req_args={"pin": "hunter2"},
        client=threading.Lock(),
    )
    assert b"hunter2" not in failure(error).value.data
    assert replayed(error).message == "Too fast"
    response = replayed(error).response
    assert (response.status, response.headers) == (429, {"Retry-After": "7"})
    assert response["error"]["code"] == response.error.code == "busy"
    assert not hasattr(response, "client")


def refuse(url, status=503, **response):
    httpx.Response(status, request=httpx.Request("GET", url), **response).raise_for_status()


def test_secret_arguments_and_variables_are_hidden_by_value(monkeypatch):
    monkeypatch.setenv("RATES_KEY", "a1b2c3d4e5f6")
    monkeypatch.setenv("DB_PASSWORD", "latest")

    class Account(pydantic.BaseModel):
        key: pydantic.SecretStr

    @step(retries=0)
    def fetch(accounts):
        refuse(f"http://shop.test/{accounts[0].key.get_secret_value()}/a1b2c3d4e5f6/latest")

    @workflow
    def run():
        with pytest.raises(httpx.HTTPError) as caught:
            fetch([Account(key="open sesame")])
        return [str(caught.value), str(caught.value.request.url), *caught.value.__notes__]

    with testing.connect([run]) as client:
        assert all("/***/***/latest" in text for text in client.submit("run").result())


def test_a_redirect_loses_the_query_but_keeps_its_body():
    query = "?api_key=a&order=order-2027-000123&code=a1b2c3d4e5f6"
    with pytest.raises(httpx.HTTPError) as caught:
        refuse(f"http://shop.test/{query}", 301, headers={"location": query}, text="order-2027-000123")
    assert b"a1b2c3d4e5f6" not in failure(caught.value).value.data
    assert replayed(caught.value).response.text == "order-2027-000123"


def test_a_long_list_is_stored_quickly():
    start = time.process_time()
    replayed(ValueError({"rows": [f"x{number}" for number in range(50_000)]}))
    assert time.process_time() - start < 2


def test_long_messages_take_linear_time():
    start = time.process_time()
    for text in (
        "url=",
        "Command '",
        "Command 'a ",
        ", input_value=",
        "LINE 1: ",
        ", headers=<CIMultiDictProxy(",
    ):
        failure(ValueError(text * (100_000 // len(text))))
    assert time.process_time() - start < 20


def test_http_errors_keep_their_response_but_no_credentials():
    request = httpx.Request("POST", "http://shop.test/pay", headers={"authorization": "secret"})
    response = httpx.Response(
        402, json={"code": "declined"}, headers={"set-cookie": "secret"}, request=request
    )
    error = httpx.HTTPStatusError("declined", request=request, response=response)
    assert (replayed(error).response.status_code, replayed(error).response.json()) == (
        402,
        {"code": "declined"},
    )
    assert b"secret" not in failure(error).value.data

    with (
        urllib.error.HTTPError("http://shop.test", 429, "Busy", {"Retry-After": "3"}, None) as error,
        replayed(error) as rebuilt,
    ):
        assert (rebuilt.code, rebuilt.headers["retry-after"]) == (429, "3")


INSTALLED = """
from snakepit import step, workflow

class NeedsLogin(Exception):
    def __init__(self):
        self.token = "abc"

@step
def fail():
    raise NeedsLogin

@workflow
def run():
    try:
        fail()
    except NeedsLogin as error:
        return error.token
"""


def test_an_installed_program_is_no_library(tmp_path, monkeypatch):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/installed_shop.py").write_text(INSTALLED)
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    with testing.connect("installed_shop") as client:
        assert client.submit("run").result() == "abc"


@pytest.mark.parametrize("folder", ["site-packages", "vendor"])
@pytest.mark.parametrize(
    ("origin", "installer", "token"),
    [
        ("dir_info", "uv", "abc"),
        ("dir_info", "Poetry 2.1", "abc"),
        ("dir_info", "conda", "***"),
        ("vcs_info", "pip", "***"),
        ("archive_info", "pip", "***"),
    ],
)
def test_a_package_from_a_source_folder_is_no_library(
    folder, origin, installer, token, tmp_path, monkeypatch
):
    for name, text in {
        "acme/errors.py": INSTALLED,
        "acme-1.dist-info/RECORD": "acme/errors.py,,\n",
        "acme-1.dist-info/INSTALLER": installer,
        "acme-1.dist-info/direct_url.json": json.dumps({origin: {}}),
    }.items():
        (tmp_path / folder / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / folder / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path / folder)
    try:
        assert replayed(importlib.import_module("acme.errors").NeedsLogin()).token == token
    finally:
        del sys.modules["acme"], sys.modules["acme.errors"]
