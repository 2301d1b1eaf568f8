"""The records of approvals, and large files, through `chat_app` and a real node."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import random
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any

import httpx
import pytest

from snakepit import AsyncSession, LocalCluster
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit.integrations.ai_sdk import chat_app
from snakepit.integrations.pydantic_ai import ui_messages
from tests.frameworks.common import in_loop
from tests.frameworks.test_pydantic_ai import question, texts
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with local_cluster(adapter="tests.frameworks.shop_tools", workers=1) as cluster:
        yield cluster


@dataclass
class Chat:
    session: AsyncSession
    http: httpx.AsyncClient

    async def send(self, request: dict[str, Any], user: str = "customer") -> str:
        return (await self.http.post("/", json=request, headers={"user": user})).text

    async def answer(self, *, approved: bool, **changes: Any) -> dict[str, Any]:
        message = (await ui_messages(self.session))[-1]
        message["parts"][-1] |= {"state": "approval-responded", **changes}
        message["parts"][-1]["approval"]["approved"] = approved
        return {"id": "s", "messages": [message]}


@contextlib.asynccontextmanager
async def new_chat(cluster: LocalCluster, subject: str = "") -> AsyncIterator[Chat]:
    async with cluster.connect_async() as client:
        name = uuid.uuid4().hex
        session = await client.create_session(f"sealed:{name}" if subject else name, subject=subject)

        async def conversation(request: Any, _: str) -> AsyncSession:
            return session.with_options(principal=request.headers["user"])

        transport = httpx.ASGITransport(chat_app("chat", conversation, ui_messages))
        async with httpx.AsyncClient(transport=transport, base_url="http://app") as http:
            yield Chat(session, http)


def logged_steps(cluster: LocalCluster, chat: Chat) -> list[tuple[str, str, Any]]:
    """The name, the principal and the result of each step, except for model requests."""
    steps = []
    with cluster.connect() as client:
        for event in client.log(session=chat.session.id):
            if event.kind == "JobStepStored" and event.change["step"] != "model":
                result = StepResult.FromString(base64.b64decode(event.change["result"]))
                steps.append((event.change["step"], event.cause.principal, json.loads(result.value.value)))
    return steps


@in_loop
async def test_the_record_names_the_first_approver_and_the_stored_arguments(cluster: LocalCluster) -> None:
    async with new_chat(cluster) as chat:
        await chat.send(question("q", 'refund {"amount": 800}'))
        edited = await chat.answer(approved=True, input={"amount": 8})
        honest = await chat.answer(approved=True)
        assert "PermissionError" in await chat.send(edited)
        assert "ModelHTTPError" in await chat.send(honest, "staff-unlucky")
        assert "I see" in await chat.send(honest, "staff-bob")

        decision, payment = logged_steps(cluster, chat)
        call = {"tool": "refund", "tool_call_id": "c", "arguments": {"amount": 800}}
        verdict = {"approved": True, "by": "staff-unlucky", "reason": None}
        assert decision == ("approval", "staff-unlucky", call | verdict)
        [result] = (await chat.session.get("chat"))[2]["parts"]
        assert payment == ("tool refund", "staff-unlucky", ["returned", result["content"], {}])
        assert result["answered_by"] == "staff-unlucky"
        [job] = [it async for it in chat.session.jobs(arguments=True) if it.principal == "staff-bob"]
        assert job.arguments == {"request": honest}
        assert await chat.session.job(job.name).result() == {"requests": 1}


@in_loop
async def test_denials_are_recorded_and_nobody_retries_another_request(cluster: LocalCluster) -> None:
    async with new_chat(cluster) as chat:
        await chat.send(question("a", 'refund {"amount": 1}'))
        await chat.send(question("b", 'refund {"amount": 2}'))
        denial = await chat.answer(approved=False)
        await chat.send(denial | {"note": "from the customer"})
        await chat.send(denial, "staff-unlucky")

        records = [(it["arguments"], it["approved"], it["by"]) for *_, it in logged_steps(cluster, chat)]
        assert records == [({"amount": 1}, False, "customer"), ({"amount": 2}, False, "staff-unlucky")]
        jobs = [job async for job in chat.session.jobs(arguments=True)]
        assert [job.principal for job in jobs if "from the customer" in str(job.arguments)] == ["customer"]
        assert (await ui_messages(chat.session))[-1]["parts"][-1]["state"] == "output-denied"


def with_photo(photo: bytes) -> dict[str, Any]:
    request = question("photo")
    url = f"data:image/jpeg;base64,{base64.b64encode(photo).decode()}"
    request["messages"][0]["parts"].append({"type": "file", "mediaType": "image/jpeg", "url": url})
    return request


@pytest.mark.parametrize("subject", ["", "someone"])
@in_loop
async def test_photos_survive_a_retry_and_an_edit(cluster: LocalCluster, subject: str) -> None:
    photos = [random.Random(1).randbytes(5_000_000), random.Random(0).randbytes(4_500_000)]
    seen = f"I see {[hashlib.sha256(photo).hexdigest() for photo in photos]}"
    upload = with_photo(photos[0])
    async with new_chat(cluster, subject) as chat:
        await chat.send(upload)
        assert seen in (await chat.send(question("draw", 'draw {"size": 4500000}')))[-2000:]
        await chat.send(question("more"))
        await chat.send(question("more", "edited", messageId="more"))
        shown = await ui_messages(chat.session)
        assert texts(shown)[-2:] == ["edited", seen]
        assert shown[0]["parts"][-1]["url"] == upload["messages"][0]["parts"][-1]["url"]


@in_loop
async def test_what_is_too_large_names_the_limit(cluster: LocalCluster) -> None:
    async with new_chat(cluster) as chat:
        assert "32 MiB" in await chat.send(with_photo(bytes(26_000_000)))
        assert "32 MiB" in await chat.send(question("draw", 'draw {"size": 26000000}'))
        assert "value_bytes_max" in await chat.send(question("many", notes=["x" * 50_000] * 100))
