"""The chat's backend. It keeps no state, so you can restart it or run several copies."""

import asyncio
import contextlib
from pathlib import Path
from typing import Annotated
from uuid import UUID, uuid4

from fastapi import Body, Depends, FastAPI, Request, WebSocket, WebSocketDisconnect
from fastapi.responses import FileResponse, JSONResponse, RedirectResponse

from snakepit import AsyncSession, JobStatus, connect_async, errors

app = FastAPI(openapi_url=None)
cluster = connect_async(principal="web")  # reads SNAKEPIT_ENDPOINTS, and fails over between the nodes


async def conversation(chat: UUID) -> AsyncSession:
    """Anyone who has a chat's address can use it. Check your user's login here."""
    return await cluster.create_session(f"chat-{chat}")  # does nothing if it exists


Chat = Annotated[AsyncSession, Depends(conversation)]


@app.get("/")
async def new_chat() -> RedirectResponse:
    return RedirectResponse(f"/chats/{uuid4()}")


@app.get("/chats/{chat}")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.put("/chats/{chat}/turns/{turn}")
async def send(session: Chat, turn: UUID, text: Annotated[str, Body(min_length=1, max_length=8000)]) -> None:
    """The page names each turn, so a repeated request doesn't ask twice."""
    await session.submit("answer", job_name=str(turn), text=text)


@app.post("/chats/{chat}/turns/{turn}/stop")
async def stop(session: Chat, turn: UUID) -> None:
    await session.job(str(turn)).stop()


@app.post("/chats/{chat}/turns/{turn}/retry")
async def retry(session: Chat, turn: UUID) -> None:
    await session.job(str(turn)).retry(force=True)  # even if later turns have overtaken it


@app.websocket("/chats/{chat}")
async def follow(session: Chat, socket: WebSocket) -> None:
    """Send the conversation and then every change, until the page goes away."""
    await socket.accept()
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(send_changes(session, socket, tasks))
            await socket.receive_text()  # the page sends nothing, so this waits for the disconnect
    except* WebSocketDisconnect:
        pass


async def send_changes(session: AsyncSession, socket: WebSocket, tasks: asyncio.TaskGroup) -> None:
    streamed = set()
    async with session.watch("chat", jobs=True) as watch:
        async for update in watch:
            job = update.job
            if job is None:
                await socket.send_json({"kind": "chat", "chat": update.value, "call": update.cause.call_id})
                continue
            await socket.send_json(describe(job))
            if job.state == "running" and job.position not in streamed:
                streamed.add(job.position)
                tasks.create_task(send_tokens(session, socket, job))


def describe(job: JobStatus) -> dict[str, object]:
    return {
        "kind": "turn",
        "name": job.name,
        "position": job.position,
        "call": job.call_id,
        "question": (job.arguments or {}).get("text", ""),
        "state": job.state,
        "stopped": job.stopped,
        "reason": reason(job),
    }


def reason(job: JobStatus) -> str:
    """Why a turn waits or has failed. `job.reason` is worded for operators."""
    if job.state == "waiting":
        return "will ask the model again shortly" if job.attempt else "waits for an earlier message"
    if job.state == "failed" and isinstance(job.error, errors.ToolError):
        return job.error.tool_message or job.error.type
    return job.reason


async def send_tokens(session: AsyncSession, socket: WebSocket, job: JobStatus) -> None:
    # The watch reports how the turn ends.
    with contextlib.suppress(errors.ToolError, errors.JobCancelled, errors.Lost, errors.Denied):
        async with session.job(job.name).stream() as stream:
            async for event in stream.events():
                await socket.send_json({"kind": event.kind, "position": job.position, "text": event.value})


STATUS = {errors.NotFound: 404, errors.AlreadyExists: 409, errors.Refused: 409, errors.Unavailable: 503}


@app.exception_handler(errors.SnakepitError)
async def explain(_: Request, error: errors.SnakepitError) -> JSONResponse:
    status = next((code for kind, code in STATUS.items() if isinstance(error, kind)), 500)
    return JSONResponse({"error": error.message}, status)
