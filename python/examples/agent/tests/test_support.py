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
def payments(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """What the shop has refunded for order A17. Once it is real, mock `shop.pay_back` here."""
    monkeypatch.setattr(shop, "refunds", {"A17": {}})
    monkeypatch.setattr(support.agent, "model", scripted_model.model)
    return shop.refunds["A17"]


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


async def request_refund(chat: AsyncSession) -> dict:
    reply = await say(chat, "Please refund order A17")
    call = reply["parts"][-1]
    call["state"] = "approval-responded"
    call["approval"]["approved"] = True
    return await send(chat, reply)


async def decide(chat: AsyncSession, user: str, *, approved: bool) -> None:
    job = chat.job("refund-A17")
    [question] = (await job.status()).questions
    await chat.with_options(principal=user).job(job.name).answer(question.id, approved)
    await job.result()


async def test_an_approved_refund_is_paid_once(chat: AsyncSession, payments: dict) -> None:
    await say(chat, "Thanks!")
    assert not payments
    await decide(chat, "staff-eve", approved=True)
    assert "not requested again" in (await request_refund(chat))["parts"][-1]["text"]
    reply = await say(chat, "Status of A17?")
    assert reply["parts"][-1]["text"] == "Your refund is paid, approved by staff-eve."
    assert list(payments.values()) == [40]


async def test_a_second_chat_is_not_paid(client: AsyncClient, chat: AsyncSession, payments: dict) -> None:
    second = await client.create_session("second")
    await request_refund(second)
    await client.run_jobs()
    await decide(chat, "staff-eve", approved=True)
    await decide(second, "staff-bob", approved=True)
    assert await second.get("refund-A17") == "refused by the shop"
    assert list(payments.values()) == [40]


async def test_staff_cannot_approve_their_own_refund(client: AsyncClient, payments: dict) -> None:
    own = (await client.create_session("own")).with_options(principal="staff-eve")
    await request_refund(own)
    await client.run_jobs()
    await decide(own, "staff-eve", approved=True)
    assert not payments


async def test_only_staff_decide_and_a_denial_stands(chat: AsyncSession, payments: dict) -> None:
    with pytest.raises(errors.Denied):
        await decide(chat, "ann", approved=True)
    await decide(chat, "staff-eve", approved=False)
    await request_refund(chat)
    assert await chat.get("refund-A17") == "denied by staff-eve"
    assert not payments


async def test_an_unanswered_request_expires(client: AsyncClient, chat: AsyncSession, payments: dict) -> None:
    await client.run_jobs(advance_s=3 * 86400)
    assert await chat.get("refund-A17") == "expired"
    assert not payments
