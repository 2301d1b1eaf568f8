"""Runs the agent and its workflow in memory, without a node or an API key."""

from collections.abc import AsyncIterator
from uuid import uuid4

import pytest
import scripted_model
import shop
import support

from snakepit import AsyncClient, AsyncSession, errors, testing
from snakepit.integrations.pydantic_ai import ui_messages

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(autouse=True)
def payments(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int]]:
    paid = []

    async def pay_back(order: str, amount: int, key: str) -> str:
        paid.append((order, amount))
        return key

    monkeypatch.setattr(shop, "pay_back", pay_back)
    monkeypatch.setattr(support.agent, "model", scripted_model.model)
    return paid


@pytest.fixture
async def client() -> AsyncIterator[AsyncClient]:
    async with testing.connect_async(support, principal="ann") as client:
        yield client


@pytest.fixture
async def chat(client: AsyncClient) -> AsyncSession:
    """A chat in which the customer has confirmed a refund."""
    session = await client.create_session("chat")
    await request_refund(session)
    await client.run_jobs()
    return session


async def send(chat: AsyncSession, message: dict) -> dict:
    turn = await chat.submit("chat", request={"messages": [message]})
    await turn.result()
    return (await ui_messages(chat))[-1]


async def say(chat: AsyncSession, text: str) -> dict:
    return await send(chat, {"id": uuid4().hex, "role": "user", "parts": [{"type": "text", "text": text}]})


async def request_refund(chat: AsyncSession) -> None:
    reply = await say(chat, "Please refund order A17")
    call = reply["parts"][-1]
    call["state"] = "approval-responded"
    call["approval"]["approved"] = True
    await send(chat, reply)


async def decide(chat: AsyncSession, user: str, *, approved: bool) -> None:
    job = chat.job("refund-A17")
    [question] = (await job.status()).questions
    await chat.with_options(principal=user).job(job.name).answer(question.id, approved)
    await job.result()


async def test_an_approved_refund_is_paid_once(chat: AsyncSession, payments: list) -> None:
    await say(chat, "Thanks!")
    assert not payments
    await decide(chat, "staff-eve", approved=True)
    await request_refund(chat)
    reply = await say(chat, "Status of A17?")
    assert reply["parts"][-1]["text"] == "Your refund is paid, approved by staff-eve."
    assert payments == [("A17", 40)]


async def test_only_staff_decide_and_a_denial_stands(chat: AsyncSession, payments: list) -> None:
    with pytest.raises(errors.Denied):
        await decide(chat, "ann", approved=True)
    await decide(chat, "staff-eve", approved=False)
    await request_refund(chat)
    assert await chat.get("refund-A17") == "denied by staff-eve"
    assert not payments


async def test_an_unanswered_request_expires(client: AsyncClient, chat: AsyncSession, payments: list) -> None:
    await client.run_jobs(advance_s=3 * 86400)
    assert await chat.get("refund-A17") == "expired"
    assert not payments
