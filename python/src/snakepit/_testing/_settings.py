"""Checks the names of a project's pool settings, as a node does."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from snakepit._keywords import describe_unknown
from snakepit._testing import _support
from snakepit.errors import Invalid

SUPPORTED: Final = (
    *("adapter", "slots", "concurrency", "instance", "typed_results", "env", "call_timeout_ms"),
    # These describe the machines, which the test's own process stands in for.
    *("size", "labels", "placement", "python", "venv", "env_file", "env_file_expand", "preload", "journal"),
    *("start", "start_batch", "start_timeout_ms"),
    # These only matter when workers crash, stop or are all busy.
    *("retries_max", "retry_backoff_ms", "retry_backoff_max_ms", "backoff_min_ms", "backoff_max_ms"),
    *("breaker_failures", "breaker_reset_ms", "breaker_trials", "taint_crashes", "taint_ms"),
    *("heartbeat_interval_ms", "heartbeat_misses_max", "reconnect_ms"),
    *("cancel_grace_ms", "cancel_yield_ms", "drain_timeout_ms"),
    *("queue_max", "queue_bytes_max", "queue_timeout_ms", "slots_for_calls", "credits_per_slot"),
    # These only matter for deploys.
    *("protect_jobs", "protect_jobs_strict"),
    # Schedules never fire in a test, which submits their tools instead.
    "schedules",
)
# A cluster applies these, and a test doesn't.
UNSUPPORTED: Final = (
    *("name", "command", "cwd", "served_by", "affinity", "chunk_credits", "message_bytes_max"),
    *("recycle_age_ms", "recycle_calls", "recycle_rss_bytes"),
)


def check_settings(names: Collection[str]) -> None:
    """Raise Invalid for an unknown setting, and warn about each one that only a cluster applies."""
    if problem := describe_unknown(names, sorted((*SUPPORTED, *UNSUPPORTED))):
        raise Invalid(f"[tool.snakepit] has no setting {problem}", hint="see docs/reference/settings.md")
    for name in names:
        if name in UNSUPPORTED:
            _support.warn(f"ignores the setting {name}")
