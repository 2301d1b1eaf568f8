"""The backend. It keeps no state, so you can restart it or run several copies."""

import json
import logging
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated
from uuid import UUID, uuid4

from fastapi import Body, Depends, FastAPI, Request
from fastapi.responses import FileResponse, JSONResponse, RedirectResponse
from sse_starlette import EventSourceResponse, ServerSentEvent

from snakepit import AsyncSession, Update, connect_async, errors

app = FastAPI(openapi_url=None)
cluster = connect_async(principal="web")  # reads SNAKEPIT_ENDPOINTS, and fails over between the nodes


async def conversation(chat: UUID) -> AsyncSession:
    """Anyone who has a chat's address can use it. Check your user's login here."""
    return await cluster.create_session(f"chat-{chat}")  # does nothing if it exists


Chat = Annotated[AsyncSession, Depends(conversation)]
Text = Annotated[str, Body(min_length=1, max_length=8000)]


@app.get("/")
async def new_chat() -> RedirectResponse:
    return RedirectResponse(f"/chats/{uuid4()}")


@app.get("/chats/{chat}")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.put("/chats/{chat}/messages/{message}")
async def send(session: Chat, message: UUID, text: Text) -> None:
    """The page names each message, so a repeated request adds nothing."""
    await cluster.call("send", session, message_id=str(message), text=text, idempotency_key=str(message))


@app.put("/chats/{chat}/jobs/{job}/answers/{question}")
async def answer(session: Chat, job: UUID, question: int, is_approved: Annotated[bool, Body()]) -> None:
    try:
        await session.job(job.hex).answer(question, is_approved)
    except errors.Refused:
        raise errors.Refused("this question was already answered or closed") from None


@app.post("/chats/{chat}/stop")
async def stop(session: Chat) -> None:
    """The queued jobs go first, or one of them would start. Their messages stay in the inbox."""
    jobs = [job async for job in session.jobs(tool="converse", state="open")]
    for job in sorted(jobs, key=lambda job: job.position, reverse=True):
        await session.job(job.name).stop()


@app.get("/chats/{chat}/events")
async def follow(session: Chat) -> EventSourceResponse:
    """Send the transcript, however long it is, and then every change.

    Unlike a plain streaming response, this one turns off a proxy's buffering, and ends when the server does.
    """

    async def events() -> AsyncIterator[ServerSentEvent]:
        try:
            async with session.watch("chat", drafts=True, jobs=True) as watch:
                async for update in watch:
                    kind, data = describe(update)
                    yield ServerSentEvent(json.dumps(data), event=kind)
        except errors.SnakepitError as error:
            logging.getLogger(__name__).warning("the page has to reconnect: %s", error)

    # The default ping is a comment, which keeps a proxy's connection open, but which the page can't see.
    return EventSourceResponse(
        events(), ping=15, ping_message_factory=lambda: ServerSentEvent("0", event="ping")
    )


def describe(update: Update) -> tuple[str, object]:
    if job := update.job:
        questions = [{"id": question.id, "text": question.value} for question in job.questions]
        return "job", {"name": job.name, "state": job.state, "questions": questions}
    if update.kind == "draft":
        return "draft", update.value
    if update.kind == "discard":
        return "discard", update.id
    return "saved", update.appended or update.value or []


STATUS = {errors.NotFound: 404, errors.AlreadyExists: 409, errors.Refused: 409, errors.Unavailable: 503}


@app.exception_handler(errors.SnakepitError)
async def explain(_: Request, error: errors.SnakepitError) -> JSONResponse:
    status = next((code for kind, code in STATUS.items() if isinstance(error, kind)), 500)
    return JSONResponse({"error": error.message}, status)
