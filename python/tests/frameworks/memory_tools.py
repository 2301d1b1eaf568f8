"""A job that writes to a shared memory."""

from snakepit import durable
from snakepit.integrations.langgraph import SnakepitStore


@durable
def share(key: str, text: str, label: str = "faq") -> None:
    with SnakepitStore() as store:
        store.put((label,), key, {"text": text})
