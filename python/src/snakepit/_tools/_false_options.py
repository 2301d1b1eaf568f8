"""Finds keywords of `tool` that look like options. They are only metadata, as they always were."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

# The right way, and the keywords that people write for it: ours in the wrong place, and those of other tools.
_WAYS: Final = {
    "use @durable(retries=…) in place of @tool, or submit(…, retries=…)": (
        "retries retry max_retries num_retries retry_count max_attempts attempts tries max_tries autoretry "
        "autoretry_for retry_policy retries_allowed"
    ),
    "use @durable(retries=…, retry_delay_s=…) in place of @tool": (
        "retry_delay_s retry_delay retry_delay_ms default_retry_delay retry_backoff backoff"
    ),
    "use @durable(timeout_s=…) in place of @tool, or pass timeout_s to the call": (
        "timeout_s timeout timeout_ms timeout_seconds time_limit soft_time_limit"
    ),
    "use @durable(serial=True) in place of @tool": "serial sequential exclusive",
    "use @durable(running_max=…) in place of @tool": (
        "running_max max_running concurrency max_concurrency concurrency_limit"
    ),
    'use @durable(rate="600/m") in place of @tool': "rate_limit ratelimit",
    "use @durable in place of @tool, or submit the tool": "durable background",
    "pass cron, delay_s or start_at to submit": "cron schedule delay delay_s start_at countdown eta",
    "pass pool to call or submit": "pool queue",
    "give the tool the parameter `session: Transaction`": "atomic transactional transaction",
    "write idempotent=True": "idempotent idempotency is_idempotent acks_late",
    "write supports_streaming=True": "supports_streaming streaming stream",
    "write thread_sensitive=True": "thread_sensitive",
    "write required_variables=[…]": "required_variables",
    "write description=…": "description",
    "write annotations={…}": "annotations",
}
_HINTS: Final = {keyword: way for way, keywords in _WAYS.items() for keyword in keywords.split()}
# These are metadata, and have an effect.
_EFFECTIVE: Final = ("annotations", "mcp_annotations")
# One wrong letter in a word of six still counts as this word.
_SIMILARITY_MIN: Final = 0.82


def warnings_for(tool: str, keywords: Iterable[str]) -> Iterator[str]:
    """A text for each keyword that its author has probably taken for an option."""
    for keyword in keywords:
        if keyword not in _EFFECTIVE and (hint := _hint(keyword.lower())):
            yield (
                f"the keyword {keyword} of the tool {tool} has no effect: it is not an option of @tool, "
                f"so it is stored as metadata; hint: {hint}"
            )


def _hint(keyword: str) -> str:
    if keyword in _HINTS:
        return _HINTS[keyword]
    # Few tools have metadata, and workers must start fast.
    import difflib

    # `entries` is no slip for `retries`, and short words are similar by chance.
    candidates = [known for known in _HINTS if known[:2] == keyword[:2] and len(known) > 4]
    similar = difflib.get_close_matches(keyword, candidates, 1, _SIMILARITY_MIN)
    return _HINTS[similar[0]] if similar else ""
