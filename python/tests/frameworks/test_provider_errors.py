"""Which errors of providers a job waits for, and for how long."""

import time
from email.utils import formatdate

import anthropic
import httpx2
import openai
import pydantic_ai as ai
import pytest

from snakepit import durable, errors, step, testing, workflow
from snakepit.integrations._providers import classify, planning_retries

KEY = "k3y0fTheAccount77x"
DAY = 86_400
TOO_LARGE = "Request too large for gpt-4o on tokens per min (TPM): Limit 30000, Requested 41000"
ORDINARY = "Rate limit reached on tokens per min (TPM): Limit 30000, Used 29000, Requested 2000"


def refusal(client, status, headers=None, message="Busy", code=None):
    details = {"message": message, "code": code}
    if client == "pydantic":
        return ai.ModelHTTPError(status, "model", details, headers=headers)
    request = httpx2.Request("POST", "http://127.0.0.1/v1", headers={"x-api-key": KEY})
    response = httpx2.Response(status, headers=headers, request=request)
    if client == "openai":
        return openai.APIStatusError(message, response=response, body=details)
    return anthropic.APIStatusError(message, response=response, body={"type": "error", "error": details})


@pytest.mark.parametrize("client", ["openai", "anthropic", "pydantic"])
@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        *(((status, {"Retry-After": "20"}), ("wait", 20)) for status in (408, 409, 429, 500, 503, 529)),
        ((503, {"retry-after-ms": "1500", "Retry-After": "2"}), ("wait", 1.5)),
        *(((429, {"Retry-After": text}), ("wait", None)) for text in ("soon", "-1", "nan", "inf", "")),
        ((429, None, ORDINARY), ("wait", None)),
        ((503,), ("retry", None)),
        ((200,), ("retry", None)),
        ((200, None, "Slow down", "rate_limit_exceeded"), ("wait", None)),
        ((200, None, "Slow down", 429), ("wait", None)),
        ((200, None, "A code of Z.ai", 1301), ("retry", None)),
        ((400, {"Retry-After": "20"}), ("fail", None)),
        ((429, {"Retry-After": "20"}, TOO_LARGE), ("fail", None)),
        ((429, None, "Pay", "insufficient_quota"), ("fail", None)),
    ],
)
def test_the_verdict_is_the_same_for_every_client(client, answer, expected):
    assert classify(refusal(client, *answer))[:2] == expected


def test_an_expired_reasoning_deadline_is_final():
    assert classify(ai.exceptions.ReasoningDeadlineExceeded("Out of time")).action == "fail"


def test_retry_after_may_be_a_date():
    verdict = classify(refusal("openai", 503, {"Retry-After": formatdate(time.time() + 600, usegmt=True)}))
    assert 500 < verdict.after_s <= 600


def test_a_fallback_needs_one_model_and_other_groups_need_all_members():
    soon, late = (refusal("pydantic", 429, {"Retry-After": it}) for it in ("1", "9"))
    final = refusal("pydantic", 401)
    assert classify(ai.FallbackExceptionGroup("", [final, late, soon]))[:2] == ("wait", 1)
    assert classify(ExceptionGroup("", [soon, late]))[:2] == ("wait", 9)
    assert classify(ExceptionGroup("", [soon, ValueError()])).action == "retry"
    assert classify(ExceptionGroup("", [final, final])).action == "fail"
    assert classify(ExceptionGroup("", [ValueError()])) is None


@pytest.mark.parametrize("tool", ["in_job", "in_workflow"])
def test_each_request_may_wait_for_a_day_and_the_reason_says_why(tool):
    busy = {"first", "second"}

    @step
    def ask(question: str) -> str:
        with planning_retries():
            if question in busy:
                raise refusal("anthropic", 529, {"Retry-After": "3600"}, f"Overloaded for {KEY}")
        return question

    @durable
    def in_job() -> str:
        return ask("first") + ask("second")

    @workflow
    def in_workflow() -> str:
        return ask("first") + ask("second")

    with testing.connect([in_job, in_workflow]) as client:
        job = client.submit(tool)
        client.run_jobs(advance_s=DAY - 7200)
        assert job.status().reason.startswith("waits for the model provider, which answered 529: Overloaded")
        assert KEY not in job.status().reason
        busy.remove("first")
        client.run_jobs(advance_s=DAY - 7200)
        with pytest.raises(errors.SnakepitError, match="for a day, and last answered 529: Overloaded"):
            client.run_jobs(advance_s=DAY)
        assert job.status().reason.startswith("blocked: ")
        busy.clear()
        job.retry()
        assert job.result() == "firstsecond"
