"""Keeps replayed model requests and tool calls out of pydantic-ai's spans and metrics."""

from __future__ import annotations

import contextlib
import importlib
from typing import Any

import pydantic_ai as ai
from pydantic_ai import durable_exec
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, Instrumentation


class QuietReplays(AbstractCapability[Any]):
    """Drops the spans and metrics of a workflow's agent that cover only replayed steps."""

    def get_ordering(self) -> CapabilityOrdering:
        """Include the span of the whole run."""
        return CapabilityOrdering(position="outermost", wraps=[Instrumentation])

    async def wrap_run(self, ctx: ai.RunContext[Any], *, handler: Any) -> Any:  # noqa: ARG002
        """Let pydantic-ai collect the reports of `report_step`."""
        with durable_exec.replay_scope():
            return await handler()


def report_step(*, has_run: bool) -> None:
    """Tell the enclosing spans whether a step has run or was replayed."""
    durable_exec.record_durable_unit(executed=has_run)


def discount(response: ai.ModelResponse) -> None:
    """Leave a replayed response out of the total on its run's span. Usage limits still count it."""
    with contextlib.suppress(ImportError, AttributeError):
        attribution = importlib.import_module("pydantic_ai._usage_attribution")
        attribution.record_usage(ai.RunUsage(), ai.RunUsage() - (ai.RunUsage() + response.usage))
