"""A workflow that uses what its copy of an exception has lost gets a warning, and no other one does."""

import contextlib
import subprocess
import warnings
from operator import setitem

import pydantic
import pytest

from snakepit import Session, current_job, errors, sleep, step, testing, tool, workflow

pytestmark = pytest.mark.filterwarnings("ignore:the workflow ")


@step(retries=0)
def fail(message):
    # An installed class, like one from a company's package index.
    error = subprocess.SubprocessError(message)
    vars(error).update(
        booked=["hotel-17"],
        scan=b"hotel-17",
        missing={"hotel-17": 3},
        partial={"tea": 2, "hotel-17": 3},
        details=object(),
        code="busy",
    )
    raise error


@step(ignore=["prompt"])
def use(value=None, prompt=""):
    pass


@tool
def child(value) -> None:
    pass


def reason(handler, message="2 problems"):
    """The status of a job that handles the failure, and then sleeps and restarts."""

    @workflow
    def run(session: Session, is_first: bool = True):
        if not is_first:
            return sleep(60)
        try:
            fail(message)
        except subprocess.SubprocessError as error:
            if result := handler(session, error):
                return result
        sleep(60)
        return current_job().restart(is_first=False)

    with testing.connect([run, child]) as client:
        job = client.create_session("s").submit("run")
        client.run_jobs(advance_s=600)
        assert job.status().state == "succeeded"
        return job.status().reason


@pytest.mark.parametrize(
    ("handler", "warning"),
    [
        (lambda _, e: use(e.booked[0]), "booked to step use"),
        (lambda _, e: use(f"/bookings/{e.booked[0]}"), "booked to step use"),
        (lambda _, e: use(prompt=e.booked), "booked to step use"),
        (lambda _, e: any(map(use, e.missing)), "missing to step use"),
        (lambda _, e: use(e.partial), "partial to step use"),
        (lambda s, e: setitem(s, "x", e.booked), "booked to session.set"),
        (lambda s, e: setitem(s, "x", e.scan), "scan to session.set"),
        (lambda s, e: setitem(s, "x", [e.scan]), "scan to session.set"),
        (lambda s, e: s.transact(lambda it: setitem(it, "x", e.booked)), "booked to session.transact"),
        (lambda s, e: s.submit("child", value=e.booked).result(), "booked to session.submit"),
        (lambda s, e: s.ask(e.booked, by="*", timeout_s=1, default=False), "booked to its question"),
        (lambda _, e: {"cancelled": e.booked}, "booked to its result"),
    ],
)
def test_passing_a_lost_value_names_its_attribute(handler, warning):
    with pytest.warns(RuntimeWarning, match=warning):
        status = reason(handler, "2 wrong password=a")
    assert f"warning: the workflow run passes SubprocessError.{warning}" in status
    assert "hotel-17" not in status


@pytest.mark.parametrize(
    "handler",
    [
        lambda _, e: use([e.code, None, {}, "***bold***"]),
        lambda _, e: use([str(e), len(e.booked)]),
        lambda _, e: use(pydantic.SecretStr(e.code)),
    ],
)
@pytest.mark.parametrize("message", ["busy", "wrong password=hunter2"])
def test_other_values_cause_no_warning(handler, message):
    assert "warning" not in reason(handler, message)


def test_reading_a_dropped_attribute_causes_a_warning():
    assert "reads SubprocessError.details" in reason(lambda _, e: any(map(use, e.details or [])))


class Moved(Exception):
    pass


def test_a_known_secret_inside_an_own_attribute_causes_a_warning(monkeypatch):
    monkeypatch.setenv("SHOP_KEY", "a1b2c3d4e5f6")

    @step(retries=0)
    def fetch():
        error = Moved()
        error.target = "/a1b2c3d4e5f6/orders"
        raise error

    def handler(*_):
        try:
            fetch()
        except Moved as error:
            use(error.target)

    assert "passes Moved.target" in reason(handler)


KEY = "a1b2c3d4e5f6a7b8"


def handled(value):
    """What a handler that only compares an own attribute gets, and the job's status."""
    seen = []

    @step(retries=0)
    def fetch():
        error = Moved()
        error.target = value
        raise error

    def handler(*_):
        try:
            fetch()
        except Moved as error:
            seen.append(error.target)

    status = reason(handler)
    return seen[0], status


@pytest.mark.parametrize(
    ("name", "value", "attribute"),
    [
        ("PASSWORD_RESET_TEMPLATE", f"d-{KEY}", f"d-{KEY}"),
        ("PASSWORD_RESET_TEMPLATE_EU", f"d-{KEY}", f"d-{KEY}"),
        ("TOKEN_MODEL", "meta-llama/Llama-3.1-8B-Instruct", "meta-llama/Llama-3.1-8B-Instruct"),
        ("TOKEN_ENDPOINT", f"https://login.test/{KEY}/token", f"https://login.test/{KEY}/token"),
        ("KMS_KEY_ALIAS", f"alias/{KEY}", f"alias/{KEY}"),
        ("WEBHOOK_BASE", "https://shop.test/api/2024-01/orders", "/api/2024-01/orders/17"),
    ],
)
def test_a_guess_leaves_an_own_attribute_alone(monkeypatch, name, value, attribute):
    monkeypatch.setenv(name, value)
    seen, status = handled(attribute)
    assert seen == attribute
    assert "warning" not in status


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *((name, KEY) for name in ("SHOP_KEY", "API_KEY_SHOP", "DB_PASSWORD_PROD", "TOKEN_US_EAST_1")),
        *((name, KEY) for name in ("STRIPE_KEY_DE", "TOKEN_US_WEST2", "TOKEN_READ_PROD", "KEY_PRD_READER")),
        ("REDIS_URL", f"redis://:{KEY}@db"),
        ("ALERTS_WEBHOOK", f"https://chat.test/hooks/{KEY}"),
    ],
)
def test_a_redacted_own_attribute_causes_a_warning_even_if_it_is_only_compared(monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.warns(RuntimeWarning, match="gets Moved.target"):
        seen, status = handled([f"/hooks/{KEY}"])
    assert seen == ["/hooks/***"]
    assert "gets Moved.target" in status


def test_so_does_a_secret_beside_an_exception_or_a_value_that_cannot_be_stored(monkeypatch):
    monkeypatch.setenv("SHOP_KEY", KEY)
    assert "gets Moved.target" in handled([KEY, ValueError()])[1]
    assert "gets Moved.target" in handled({"file": object(), "password": "hunter2"})[1]
    assert "gets Moved.target" not in handled({"file": object(), "tries": 2})[1]


@pytest.mark.parametrize(("text", "is_redacted"), [(f"d-{KEY}", True), ("no such template", False)])
def test_so_does_a_redacted_message_of_an_own_exception(monkeypatch, text, is_redacted):
    @step(retries=0)
    def send():
        error = Moved()
        error.args = (text,)
        raise error

    def handler(*_):
        with pytest.raises(Moved):
            send()

    monkeypatch.setenv("PASSWORD_RESET_TEMPLATE", f"d-{KEY}")
    assert ("gets Moved.args" in reason(handler)) == is_redacted


@pytest.mark.parametrize("has_context", [False, True])
def test_only_an_own_message_without_a_context_keeps_its_link(has_context):
    def confirm():
        error = Moved("confirm at this URL: https://shop.test/confirm?order=17")
        error.__context__ = KeyError() if has_context else None
        raise error

    @workflow
    def run():
        in_step()

    in_step = step(retries=0)(confirm)
    with testing.connect([run, tool(confirm)]) as client:
        for name in ("run", "confirm"):
            with pytest.raises(errors.ToolError) as caught:
                client.submit(name).result()
            assert ("?order=17" in caught.value.message) != has_context


def test_catching_only_the_base_class_ends_the_warning():
    kind = type("Throttled", (subprocess.SubprocessError,), {})

    @step(retries=0)
    def fetch():
        raise kind

    def catching(*classes):
        def handler(*_):
            with contextlib.suppress(*classes):
                fetch()

        return reason(handler)

    assert "Throttled as subprocess.SubprocessError" in catching(kind, subprocess.SubprocessError)
    assert "warning" not in catching(subprocess.SubprocessError)


def test_a_lost_class_is_reported_without_failing_a_strict_test():
    class Local(LookupError):
        pass

    @step(retries=0)
    def find():
        raise Local

    @workflow
    def run():
        with contextlib.suppress(LookupError):
            find()

    with warnings.catch_warnings(record=True, action="error") as shown, testing.connect([run]) as client:
        assert "Local as LookupError" in client.submit("run").status().reason
    assert "hint: catch LookupError" in str(shown[0].message)
