"""Streams a reply from an OpenAI-compatible endpoint."""

import json
import os
from collections.abc import AsyncIterator

import httpx

from snakepit import RetryLater

MODEL = os.environ["MODEL"]
KEY = os.environ.get("OPENAI_API_KEY")
provider = httpx.AsyncClient(
    base_url=os.environ["OPENAI_BASE_URL"],
    headers={"Authorization": f"Bearer {KEY}"} if KEY else {},
    timeout=60,
)


class ProviderError(Exception):
    """Snakepit fails the job at once if `retry` is false."""

    def __init__(self, message: str, retry: bool = True) -> None:
        super().__init__(message)
        self.retry = retry


async def model(messages: list[dict[str, str]]) -> AsyncIterator[str]:
    """Yield the reply's tokens. Closing this generator closes the connection."""
    # A reply that was stopped before its first token is empty, which some providers reject.
    body = {"model": MODEL, "messages": [each for each in messages if each["content"]], "stream": True}
    async with provider.stream("POST", "chat/completions", json=body) as response:
        if not response.is_success:
            await response.aread()
            raise failure(response)
        async for line in response.aiter_lines():
            if not line.startswith("data:"):
                continue
            data = line.removeprefix("data:").strip()
            if data == "[DONE]":
                return
            chunk = json.loads(data)
            if chunk.get("error"):
                raise ProviderError(f"the provider failed mid-answer: {chunk['error']}")
            for choice in chunk.get("choices") or []:
                if token := choice.get("delta", {}).get("content"):
                    yield token
                if choice.get("finish_reason"):
                    return
    raise ProviderError("the provider's answer broke off")


def failure(response: httpx.Response) -> Exception:
    """Choose between postponing the turn, retrying it and failing it."""
    status = response.status_code
    # OpenAI also sends 429 when an account is out of credit, which waiting doesn't fix.
    if status == 429 and "insufficient_quota" not in response.text:
        return RetryLater(response.headers.get("Retry-After"))
    message = f"the provider returned {status}: {response.text[:300]}"
    return ProviderError(message, retry=status in (408, 409) or status >= 500)
