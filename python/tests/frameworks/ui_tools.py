"""A chat tool without a framework."""

from collections.abc import Iterator
from typing import Any

from snakepit import Transaction, durable


@durable(serial=True)
def chat(session: Transaction, request: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield {"type": "start-step"}
    yield {"type": "text-start", "id": "t"}
    # The test's node buffers no item of this size.
    yield {"type": "data-large", "data": "x" * (2 << 20), "transient": True}
    yield {"type": "text-delta", "id": "t", "delta": "Whole"}
    [question] = request["messages"]
    parts = [{"type": "step-start"}, {"type": "text", "text": "Whole"}]
    session.extend("chat", [question, {"id": f"re-{question['id']}", "role": "assistant", "parts": parts}])
