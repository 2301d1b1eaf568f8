"""What the exceptions of an agent's steps mean: an answer to the model, or a reason to try again."""

from __future__ import annotations

from typing import Any, Final

import pydantic_ai as ai
from pydantic_ai.exceptions import ModelQuotaExceededError, ToolFailed, ToolFailedError, ToolRetryError

from snakepit._tools._durable import RetryLater

# With these exceptions, user code answers the agent. So they are results, which a replay must repeat.
SIGNALS: Final = (
    ai.ModelRetry,
    ToolFailed,
    ToolRetryError,
    ToolFailedError,
    ai.ApprovalRequired,
    ai.CallDeferred,
)


def of_signal(signal: Exception) -> tuple[str, Any]:
    """The name and the value that are stored for one of the `SIGNALS`."""
    if isinstance(signal, ai.ApprovalRequired):
        return "needs approval", signal.metadata
    if isinstance(signal, ai.CallDeferred):
        return "deferred", {key: value for key, value in vars(signal).items() if key in ("metadata", "kind")}
    text = str(signal if hasattr(signal, "message") else signal.__cause__)
    return "retry" if isinstance(signal, ai.ModelRetry | ToolRetryError) else "failed", text


def deliver(outcome: str, value: Any) -> Any:
    """Return a stored value, or raise a stored signal."""
    match outcome:
        case "retry":
            raise ai.ModelRetry(value)
        case "failed":
            raise ToolFailed(value)
        case "needs approval":
            raise ai.ApprovalRequired(value)
        case "deferred":
            raise ai.CallDeferred(**value)
    return value


def plan_retry(error: BaseException) -> None:
    """Raise `RetryLater` for a provider's rate limit, and mark its other errors as transient or final."""
    causes = _leaves(error)
    refusals = [cause for cause in causes if isinstance(cause, ai.ModelHTTPError)]
    for refusal in refusals:
        if refusal.status_code == 429 and not isinstance(refusal, ModelQuotaExceededError):
            raise RetryLater((refusal.headers or {}).get("retry-after")) from error
    if refusals:
        # An error in the middle of a stream can have the status 200.
        is_transient = any(it.status_code in (408, 409) or it.status_code // 100 != 4 for it in refusals)
        vars(error)["retry"] = is_transient or len(refusals) < len(causes)


def is_transient(error: BaseException) -> bool:
    """Whether waiting may help against a provider's error."""
    try:
        plan_retry(error)
    except RetryLater:
        return True
    return getattr(error, "retry", True) is not False


def _leaves(error: BaseException) -> list[BaseException]:
    """The errors of all the models that a fallback has tried, or else the error itself."""
    if isinstance(error, ai.FallbackExceptionGroup):
        return [leaf for member in error.exceptions for leaf in _leaves(member)]
    return [error]
