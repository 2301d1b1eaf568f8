"""`chat_app` reads a body before the login is checked, so it must not read much."""

import asyncio

import httpx
import pytest
from starlette.exceptions import HTTPException

from snakepit import Session, durable, testing
from snakepit.integrations.ai_sdk import chat_app
from snakepit.integrations.pydantic_ai import ui_messages
from tests.frameworks.test_pydantic_ai import question

MIB = 1 << 20


def post(headers=None, **body):
    async def refuse(request, chat):
        if chat == "other":
            raise HTTPException(403)
        raise HTTPException(401, (await request.json())["id"])

    async def send():
        transport = httpx.ASGITransport(chat_app("chat", refuse, None))
        async with httpx.AsyncClient(
            transport=transport, headers={"Content-Type": "application/json"}
        ) as http:
            return await http.post("http://localhost/", headers=headers, **body)

    return asyncio.run(send())


@pytest.mark.parametrize(
    ("start", "headers", "status", "read"),
    [
        (b"{", {}, 413, 32),
        (b"{", {"Content-Length": str(300 * MIB)}, 413, 0),
        (b'{"id":"other","messages":[', {}, 403, 32),
        (b'{"id":"mine","messages":[', {}, 413, 256),
    ],
)
def test_reading_stops_at_the_limit(start, headers, status, read):
    sent = []

    async def content():
        yield start
        for number in range(300):
            sent.append(number)
            yield b" " * MIB

    assert (post(headers, content=content()).status_code, len(sent)) == (status, read)


def test_the_history_does_not_count_towards_a_message():
    large, small = (
        {"id": "q", "role": "user", "parts": [{"type": "text", "text": "x" * size}]} for size in (33 * MIB, 1)
    )

    @durable(serial=True)
    def chat(session: Session, request: dict):
        yield {"type": "data-count", "data": len(request["messages"])}

    async def history(_session):
        return []

    async def send(*messages):
        async with testing.connect_async([chat]) as client:
            app = chat_app("chat", lambda _, name: client.create_session(name), history)
            async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as http:
                return await http.post("http://localhost/", json={"id": "mine", "messages": messages})

    assert "data-count" in asyncio.run(send(large, small)).text
    assert "32 MiB" in asyncio.run(send(small, large)).text


def test_the_chat_of_an_erased_subject_is_gone():
    def chat(request: dict) -> None:
        pass

    async def send():
        async def conversation(request, chat):
            if request.method == "POST":
                await client.create_session(f"sealed:{chat}", subject="ann")
            return client.session(f"sealed:{chat}")

        transport = httpx.ASGITransport(chat_app("chat", conversation, ui_messages))
        async with testing.connect_async([chat]) as client, httpx.AsyncClient(transport=transport) as http:
            await client.create_session("sealed:c", subject="ann")
            await client.erase_subject("ann")
            body = {"id": "c", "messages": [{"id": "1", "role": "user", "parts": []}]}
            return [await http.get("http://localhost/c"), await http.post("http://localhost/", json=body)]

    assert [response.status_code for response in asyncio.run(send())] == [410, 410]


def test_deep_nesting_is_a_bad_request():
    assert post(content=b"[" * MIB).status_code == 400


def test_the_login_can_read_the_body_too():
    assert post(json=question("q") | {"id": "mine"}).text == "mine"
