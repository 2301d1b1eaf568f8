"""Tools that say which OpenTelemetry span is current, and that cause more work."""

from __future__ import annotations

from opentelemetry import trace

from snakepit import Session, Transaction, connect, tool


@tool
def span() -> str:
    context = trace.get_current_span().get_span_context()
    return f"{context.trace_id:x} {context.span_id:x} {context.trace_state.to_header()}"


@tool
async def span_async() -> str:
    return span()


@tool
def first(session: Session, endpoint: str) -> str:
    with trace.use_span(trace.NonRecordingSpan(child_of(trace.get_current_span(), 3))):
        session.submit("second", job_name="second")
    with connect(endpoint) as client:
        return str(client.call("span").value)


@tool
def second(session: Transaction) -> None:
    session.submit("span", job_name="third")


def child_of(parent: trace.Span, span_id: int) -> trace.SpanContext:
    context = parent.get_span_context()
    return trace.SpanContext(context.trace_id, span_id, False, context.trace_flags, context.trace_state)
