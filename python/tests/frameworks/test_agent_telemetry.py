"""pydantic-ai's spans and metrics count a model request once, however often its job is replayed."""

import pydantic_ai as ai
import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from pydantic_ai.models.function import FunctionModel

from snakepit import RetryLater, durable, testing, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps


def respond(messages, _):
    part = ai.ToolCallPart("poll", {}) if len(messages) == 1 else ai.TextPart("done")
    return ai.ModelResponse([part], usage=ai.RequestUsage(input_tokens=1000))


@pytest.mark.parametrize("kind", [workflow, durable])
def test_each_request_counts_once(kind):
    spans, metrics, traces = InMemorySpanExporter(), InMemoryMetricReader(), TracerProvider()
    traces.add_span_processor(SimpleSpanProcessor(spans))
    agent = ai.Agent(FunctionModel(respond), name="agent", capabilities=[SnakepitSteps()])
    agent.instrument = ai.InstrumentationSettings(
        tracer_provider=traces, meter_provider=MeterProvider([metrics])
    )
    polled = set()

    @agent.tool
    async def poll(ctx: ai.RunContext) -> None:
        if ctx.prompt not in polled:
            polled.add(ctx.prompt)
            raise RetryLater(60)

    @kind
    async def run():
        return [(await agent.run(prompt)).usage.input_tokens for prompt in "abc"]

    with testing.connect([run]) as client:
        job = client.submit("run")
        client.run_jobs(advance_s=600)
        assert job.result() == [2000] * 3

    attributes = [span.attributes for span in spans.get_finished_spans()]
    for name in ("gen_ai.usage.input_tokens", "gen_ai.aggregated_usage.input_tokens"):
        assert sum(it.get(name, 0) for it in attributes) == 6000
    if kind is workflow:
        assert sum(it["gen_ai.operation.name"] == "chat" for it in attributes) == 6
    [scope] = metrics.get_metrics_data().resource_metrics[0].scope_metrics
    [tokens] = [it for it in scope.metrics if it.name == "gen_ai.client.token.usage"]
    assert sum(point.sum for point in tokens.data.data_points) == 6000
