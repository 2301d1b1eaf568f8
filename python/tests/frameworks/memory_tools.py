"""A job that writes to a shared memory."""

from snakepit import durable
from snakepit.integrations.langgraph import SnakepitStore


@durable
def share(key: str, text: str) -> None:
    with SnakepitStore() as store:
        store.put(("faq",), key, {"text": text})
