"""What a model provider's error means for a job, whichever framework or client has raised it.

The classes are recognised by their names, so that no framework has to be installed.
"""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

from snakepit._tools._durable import current_job
from snakepit._values._known_secrets import HIDDEN
from snakepit._values._scrubbing import scrub_job_error
from snakepit.worker._jobs._attempts import seconds_in_header
from snakepit.worker._jobs._provider_waits import ProviderBusy
from snakepit.worker._workflows._failure_filter import credentials

# The base classes of providers' errors, as packages and names. Most clients are modelled on OpenAI's.
_ERRORS: Final = {
    *((package, "APIError") for package in ("openai", "anthropic", "groq", "cerebras")),
    ("pydantic_ai", "ModelAPIError"),
    ("langchain_core", "ModelError"),
    ("snakepit", "StreamFailure"),
}
# An answer has reached its limit of tokens or of reasoning time.
_LIMIT_ERROR: Final = ("pydantic_ai", "OutputTokenLimitExceeded")
# Only its message tells whether one of these errors is about an answer that has reached its token limit.
_OUTPUT_ERRORS: Final = {
    ("agents", "ModelBehaviorError"),
    ("openai", "LengthFinishReasonError"),
    ("pydantic_ai", "UnexpectedModelBehavior"),
}
_TOKEN_LIMIT: Final = re.compile(r"`response\.incomplete`|finish_reason='length'|(length|Model token) limit")
# The statuses of errors that have none, or that arrive inside a stream. By class name, type or code.
_STATUSES: Final = {
    "ModelRateLimitError": 429,
    "rate_limit_error": 429,
    "rate_limit_exceeded": 429,
    "ContextOverflowError": 400,
    "context_length_exceeded": 400,
    "invalid_prompt": 400,
    "invalid_request_error": 400,
    "ModelAuthenticationError": 401,
    "ModelInvalidRequestError": 400,
    "ModelNotFoundError": 404,
    "ModelPermissionDeniedError": 403,
}
_EXHAUSTED: Final = {
    "ModelQuotaExceededError",
    "billing_error",
    "billing_hard_limit_reached",
    "credit_balance_exhausted",
    "enforced_spend_limit_reached",
    "insufficient_quota",
    "organization_spend_limit_exceeded",
    "organization_usage_limit_exceeded",
    "project_spend_limit_exceeded",
    "usage_limit_reached",
}
# An ordinary rate limit has the same code, but its request is smaller than the limit.
_SIZES: Final = re.compile(r"\bLimit:? (\d{1,15}),(?: Used:? \d+,)? Requested:? (\d{1,15})\b")
_MESSAGE_CHARS_MAX: Final = 400
# With these finish reasons, OpenRouter, Mistral, DeepSeek, Z.ai and vLLM give up on a response.
_ABORTED: Final = ("abort", "error", "insufficient_system_resource", "network_error")


class IncompleteStream(Exception):
    """A response has ended without its end marker. `accept` tells the user how to allow that."""

    def __init__(self, accept: str) -> None:
        super().__init__(accept)

    def __str__(self) -> str:
        return (
            "the model's stream ended without an end marker, so its answer may be cut off; "
            f"hint: if this provider never sends one, {self.args[0]}"
        )


class StreamFailure(Exception):
    """A provider has reported an error in the middle of a stream. `body` has its code and message."""

    def __init__(self, body: Mapping[str, Any] | None) -> None:
        super().__init__(f"the model's stream has failed: {_details(body).get('message')}")
        self.body = body


def check_finish_reason(reason: object) -> None:
    """Raise StreamFailure if the provider has aborted a response, although it has sent its end."""
    if isinstance(reason, str) and reason.lower() in _ABORTED:
        raise StreamFailure({"message": f"its finish reason is {reason}"})


class Verdict(NamedTuple):
    """What to do about an error. A `retry` uses one of the job's retries, and a `wait` doesn't."""

    action: Literal["wait", "retry", "fail"]
    # For a wait: the pause that the provider has asked for, and the status and message of its answer.
    after_s: float | None = None
    status: int = 0
    message: str = ""


def classify(error: BaseException) -> Verdict | None:
    """The verdict on a provider's error or a group of errors. None if no provider is involved."""
    if isinstance(error, BaseExceptionGroup):
        return _classify_group(error)
    if isinstance(error, ProviderBusy):
        return Verdict("wait", _seconds(error.retry_after_s), error.status, error.message)
    classes = {(kind.__module__.partition(".")[0], kind.__name__) for kind in type(error).__mro__}
    if _LIMIT_ERROR in classes or (
        not classes.isdisjoint(_OUTPUT_ERRORS) and _TOKEN_LIMIT.search(str(error))
    ):
        return Verdict("fail")
    if classes.isdisjoint(_ERRORS):
        return None
    status, labels, message = _describe(error)
    sizes = _SIZES.search(message)
    is_hopeless = not _EXHAUSTED.isdisjoint(labels) or (sizes is not None and int(sizes[2]) > int(sizes[1]))
    if is_hopeless or (status // 100 == 4 and status not in (408, 409, 429)):
        return Verdict("fail")
    after_s = next((it for it in map(_seconds, _pauses(error)) if it is not None), None)
    if after_s is None and status != 429:
        return Verdict("retry")
    for key in credentials(error):
        message = message.replace(key, HIDDEN)
    message = " ".join(scrub_job_error(message).split())[:_MESSAGE_CHARS_MAX]
    return Verdict("wait", after_s, status, message)


def plan_retry(error: BaseException) -> None:
    """In a job, raise `ProviderBusy` if waiting helps. Mark other errors of providers as final or not."""
    if isinstance(error, ProviderBusy) or current_job(None) is None or (verdict := classify(error)) is None:
        return
    if verdict.action == "wait":
        raise ProviderBusy(verdict.after_s, verdict.status, verdict.message) from error
    vars(error)["retry"] = verdict.action == "retry"


def mark_retry(error: BaseException) -> None:
    """Like `plan_retry`, for an error that must keep its class, because the program may handle it."""
    try:
        plan_retry(error)
    except ProviderBusy as busy:
        vars(error)["provider_busy"] = busy


def is_transient(error: BaseException) -> bool:
    """Whether another try may help against an error."""
    verdict = classify(error)
    return getattr(error, "retry", True) is not False if verdict is None else verdict.action != "fail"


@contextlib.contextmanager
def planning_retries() -> Iterator[None]:
    """Apply `plan_retry` to the block's exception."""
    try:
        yield
    except Exception as error:
        plan_retry(error)
        raise


def _classify_group(group: BaseExceptionGroup[Any]) -> Verdict | None:
    """One model of a fallback is enough, so the first to recover counts. Other groups need every member."""
    verdicts = [classify(member) for member in group.exceptions]
    if not any(verdicts):
        return None
    waits = sorted((it for it in verdicts if it and it.action == "wait"), key=lambda it: it.after_s or 0)
    if waits and type(group).__name__ == "FallbackExceptionGroup":
        return waits[0]
    if len(waits) == len(verdicts):
        return waits[-1]
    return Verdict("fail" if all(it and it.action == "fail" for it in verdicts) else "retry")


def _describe(error: BaseException) -> tuple[int, list[str], str]:
    """The status of an error, its class names and codes, and its message."""
    details = _details(getattr(error, "body", None))
    codes = [details.get("code"), getattr(error, "error_code", None), details.get("type")]
    labels = [*(kind.__name__ for kind in type(error).__mro__), *(it for it in codes if isinstance(it, str))]
    # Inside a stream, OpenRouter puts the status in the code.
    statuses = (getattr(error, "status_code", None), details.get("code"))
    if (status := next((it for it in statuses if isinstance(it, int) and 400 <= it < 600), None)) is None:
        status = next((_STATUSES[label] for label in labels if label in _STATUSES), 500)
    return status, labels, str(details.get("message") or error)


def _details(body: object) -> Mapping[str, Any]:
    """The error object in a response. OpenAI's client has already unwrapped it."""
    inner = body.get("error", body) if isinstance(body, Mapping) else None
    return inner if isinstance(inner, Mapping) else {}


def _pauses(error: BaseException) -> Iterator[object]:
    """The places where a provider may have asked for a pause in seconds, the most exact one first."""
    yield getattr(error, "retry_after", None)
    headers = getattr(getattr(error, "response", error), "headers", None) or {}
    with contextlib.suppress(TypeError, ValueError):
        yield float(headers.get("retry-after-ms", "")) / 1000
    with contextlib.suppress(TypeError, ValueError):
        yield seconds_in_header(headers.get("retry-after", ""))


def _seconds(value: object) -> float | None:
    return value if isinstance(value, int | float) and 0 <= value < math.inf else None
