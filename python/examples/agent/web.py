"""The backend. It keeps no state, so you can restart it or run several copies."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

from fastapi import Body, Depends, FastAPI, HTTPException, Query, Request
from fastapi.staticfiles import StaticFiles

from snakepit import AsyncClient, AsyncSession, JobStatus, connect_async, errors
from snakepit.integrations.ai_sdk import chat_app
from snakepit.integrations.pydantic_ai import ui_messages

app, cluster = FastAPI(openapi_url=None), connect_async()


async def conversation(request: Request, chat: str) -> AsyncSession:
    user = await login(request)
    session_id = f"chat-{user.name}/{chat}"  # so nobody can open another user's chat
    if request.method == "POST":
        with unless_erased():
            await cluster.create_session(session_id, ttl_s=365 * 86400)
    return cluster.session(session_id).with_options(principal=user.principal)


async def history(session: AsyncSession) -> list[dict]:
    with unless_erased():
        return await ui_messages(session)


app.mount("/api/chat", chat_app("chat", conversation, history))


@contextmanager
def unless_erased() -> Iterator[None]:
    """For sealed chats (see the README): nodes refuse to create or read those of an erased user."""
    try:
        yield
    except errors.Refused:
        raise HTTPException(410, "This account was erased.") from None


@dataclass
class User:
    """Whoever has sent a request."""

    id: str
    is_staff: bool

    @property
    def name(self) -> str:
        """The id without slashes, which would make session ids and principals ambiguous."""
        return quote(self.id, safe="@")

    @property
    def principal(self) -> str:
        """The same in the chat and in the inbox, so that staff can't approve their own refunds."""
        return f"staff-{self.name}" if self.is_staff else f"customer-{self.name}"


async def login(request: Request) -> User:
    """Replace this with your own login. It believes any cookie, so it only serves this machine."""
    if not is_local_demo(request):
        raise HTTPException(401, "There is no login yet. Write `login` in web.py.")
    user_id = request.cookies.get("user", "eve" if request.url.path.startswith("/api/inbox") else "ann")
    return User(user_id, is_staff=user_id in ("eve", "bob"))


def is_local_demo(request: Request) -> bool:
    """A proxy can make any request look local, so a backend that may have a token is never a demo."""
    endpoints = os.environ.get("SNAKEPIT_ENDPOINTS")
    has_token = "/" in endpoints if endpoints else Path("~/.config/snakepit/endpoints").expanduser().exists()
    hosts = {request.client and request.client.host, request.url.hostname}
    return not has_token and hosts <= {"localhost", "127.0.0.1", "::1"}


async def staff(request: Request) -> AsyncIterator[AsyncClient]:
    user = await login(request)
    if not user.is_staff:
        raise HTTPException(403, "The inbox is for staff.")
    async with connect_async(principal=user.principal) as client:
        yield client


Staff = Annotated[AsyncClient, Depends(staff)]


@app.get("/api/inbox")
async def inbox(client: Staff) -> list[dict]:
    questions = [
        {**question.value, "job": job.id, "id": question.id}
        async for job in client.jobs(tool="review_refund", asking=True)
        for question in job.questions
    ]
    # Oldest first, so that a new request can't slide under the pointer.
    return sorted(questions, key=lambda question: question["id"])


@app.put("/api/inbox")
async def answer(client: Staff, job: str, question: int, approved: Annotated[bool, Body()]) -> None:
    try:
        await client.job(job).answer(question, approved)
    except errors.Denied:
        raise HTTPException(403, "You may not decide this request.") from None
    except (errors.Refused, errors.NotFound):
        raise HTTPException(409, "This request was already decided, or has expired.") from None


@app.get("/api/inbox/outcomes", dependencies=[Depends(staff)])
async def decided_refunds(job: Annotated[list[str], Query()]) -> list[dict]:
    refunds = []
    for job_id in job:
        with suppress(errors.NotFound):  # its chat was deleted
            found = await cluster.job(job_id).status(arguments=True)
            if found.tool == "review_refund":
                refunds.append(await describe(found))
    return refunds


@app.get("/api/refunds/{chat}")
async def own_refunds(session: Annotated[AsyncSession, Depends(conversation)]) -> list[dict]:
    try:
        jobs = {job.position: job async for job in session.jobs(tool="review_refund", arguments=True)}
    except errors.SessionNotFoundError:
        return []
    return [await describe(jobs[position]) for position in sorted(jobs)]


async def describe(job: JobStatus) -> dict:
    try:
        status = await cluster.session(job.session_id).get(job.name)
    except errors.Refused:
        status = "erased"
    if job.state in ("failed", "cancelled") and status == "waiting for staff":
        status = job.state
    elif job.state in ("failed", "cancelled") and status.startswith("approved"):
        # It may have gone through. `snakepit job retry` repeats it with the same key.
        status += ", but the payment is unconfirmed"
    # The arguments are missing after an erasure, and while the archive that has them is unreachable.
    return {"job": job.id, "status": status, **(job.arguments or {})}


app.mount("/", StaticFiles(directory=Path(__file__).with_name("page"), html=True))
