"""The backend for `useChat` of the AI SDK, version 7.0.138 or later. See docs/guides/agents.md."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import re
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, MutableMapping
from dataclasses import dataclass
from typing import Any, Final

from snakepit import errors
from snakepit._client._aio_job import AsyncJob
from snakepit._client._aio_session import AsyncSession
from snakepit._transport import _wording
from snakepit.integrations import _chat_jobs, _large_values, _ui_stream
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._ui_stream import Answer, Chunk, Message

with needs_extra("ai-sdk"):
    from starlette.applications import Starlette
    from starlette.exceptions import HTTPException
    from starlette.requests import Request
    from starlette.responses import JSONResponse, PlainTextResponse, Response, StreamingResponse
    from starlette.routing import Route

__all__ = ["chat_app"]

_HEADERS: Final = {
    "x-vercel-ai-ui-message-stream": "v1",
    "cache-control": "no-store",
    "x-accel-buffering": "no",
}
# Proxies close silent connections, for example while a turn waits for a rate limit.
_KEEPALIVE_S: Final = 15
# By default, `useChat` sends the whole history with its attachments.
_BODY_BYTES_MAX: Final = 256 << 20
# `useChat` ignores the chunk `abort`, so a page needs this to show that a turn was stopped.
_STOPPED: Final = {"type": "message-metadata", "messageMetadata": {"stopped": True}}
_SIZE_LIMIT: Final = re.compile(rf"(value|change|message)_bytes_max|{_large_values.LIMIT}")
_STATUSES: Final = {errors.Invalid: 400, errors.Denied: 403, errors.NotFound: 404, errors.Exhausted: 429}


def chat_app(
    tool: str,
    conversation: Callable[[Request, str], Awaitable[AsyncSession]],
    history: Callable[[AsyncSession], Awaitable[list[dict[str, Any]]]],
) -> Starlette:
    """An ASGI app with the routes that `useChat` needs. It keeps no state, so you can run several copies.

    - `tool`: the name of a serial tool. It gets the argument `request`, the body that `useChat` has sent with
      only the new message, and yields the AI SDK's chunks. A later attempt must repeat its finished steps.
    - `conversation`: gets each HTTP request and the chat's id, and returns the chat's session. Check the
      user's login and their right to this chat here, and raise an `HTTPException` to refuse.
    - `history`: returns a session's saved messages. The answer to the question `ID` has the id `re-ID`.

    The routes are `POST /`, `GET /ID`, `GET /ID/stream` and `POST /ID/stop`. While a turn is open, the last
    message of `GET /ID` has `metadata.open`, and the page should resume. The browser never gets the text of
    an exception. The chat of an erased subject gets the status 410.
    """
    chat = _Chat(tool, conversation, history)
    routes = [
        Route("/", chat.send, methods=["POST"]),
        Route("/{chat}", chat.messages),
        Route("/{chat}/stream", chat.resume),
        Route("/{chat}/stop", chat.stop, methods=["POST"]),
    ]
    return Starlette(routes=routes, exception_handlers={errors.SnakepitError: _refuse})


@dataclass(frozen=True, slots=True)
class _Turn:
    """A job, and the question or the answered approvals that it was submitted with."""

    job: AsyncJob[Any]
    message: Message

    @property
    def is_question(self) -> bool:
        return bool(self.message["role"] == "user")

    @property
    def answer_id(self) -> str:
        return _ui_stream.answer_id(self.message["id"]) if self.is_question else str(self.message["id"])


@dataclass(frozen=True, slots=True)
class _Chat:
    tool: str
    conversation: Callable[[Request, str], Awaitable[AsyncSession]]
    history: Callable[[AsyncSession], Awaitable[list[Message]]]

    async def send(self, request: Request) -> Response:
        request, chat = await _read_ahead(_with_size_limit(request))
        # Only those who pass the login check may send a large body.
        session = None if chat is None else await self.conversation(request, chat)
        body = await _read_body(request)
        if session is None or body["id"] != chat:
            session = await self.conversation(request, body["id"])
        job = await _chat_jobs.submit(session, self.tool, body, self.history)
        return _respond(self._follow(session, _Turn(job, body["messages"][0])))

    async def messages(self, request: Request) -> Response:
        session = await self.conversation(request, request.path_params["chat"])
        saved, turns = await self._state(session)
        for turn in turns:
            if turn.is_question:
                question = await _large_values.resolve(session, turn.message)
                # The stream fills in the empty answer.
                saved += [question, {"id": turn.answer_id, "role": "assistant", "parts": []}]
        if turns and saved:
            saved[-1] = saved[-1] | {"metadata": (saved[-1].get("metadata") or {}) | {"open": True}}
        return JSONResponse(saved, headers={"cache-control": "no-store"})

    async def resume(self, request: Request) -> Response:
        session = await self.conversation(request, request.path_params["chat"])
        saved, turns = await self._state(session)

        async def chunks() -> AsyncGenerator[Chunk, None]:
            # A turn may have ended since the page loaded the history. An answer that it has is just replaced.
            for message in saved[-1:]:
                if message["role"] == "assistant":
                    yield {"type": "start", "messageId": message["id"]}
                    for chunk in _ui_stream.chunks_of(message):
                        yield chunk
                    if (message.get("metadata") or {}).get("stopped"):
                        yield _STOPPED
            for turn in turns:
                async with contextlib.aclosing(self._follow(session, turn)) as answer:
                    async for chunk in answer:
                        yield chunk
            if not turns:
                yield {"type": "finish"}

        return _respond(chunks()) if saved or turns else Response(status_code=204)

    async def stop(self, request: Request) -> Response:
        turns = await self._open_turns(await self.conversation(request, request.path_params["chat"]))
        return JSONResponse(bool(turns) and await turns[0].job.stop())

    async def _open_turns(self, session: AsyncSession) -> list[_Turn]:
        jobs = [job async for job in session.jobs(state="open", tool=self.tool, arguments=True)]
        jobs.sort(key=lambda job: job.position)
        return [
            _Turn(session.job(it.name), it.arguments["request"]["messages"][-1])
            for it in jobs
            if it.arguments
        ]

    async def _state(self, session: AsyncSession) -> tuple[list[Message], list[_Turn]]:
        """The turns that are not saved yet, and the saved messages that they don't replace."""
        turns = await self._open_turns(session)
        while True:
            saved = await self.history(session)
            before, turns = turns, await self._open_turns(session)
            # Otherwise a turn has begun or ended meanwhile, and may or may not be in the history.
            if [turn.job.name for turn in before] == [turn.job.name for turn in turns]:
                break
        asked = {turn.message["id"] for turn in turns if turn.is_question}
        end = next((index for index, message in enumerate(saved) if message["id"] in asked), len(saved))
        return saved[:end], turns

    async def _follow(self, session: AsyncSession, turn: _Turn) -> AsyncGenerator[Chunk, None]:
        """The chunks of one answer, across all attempts of its job."""
        answer, has_gap = Answer(), False
        if turn.is_question:
            yield {"type": "start", "messageId": turn.answer_id}
        try:
            async with turn.job.stream() as stream:
                async for event in stream.events():
                    has_gap = event.kind == "gap" or (has_gap and event.kind != "restart")
                    if event.kind in ("item", "restart") and not has_gap:
                        for chunk in answer.add(event.value) if event.kind == "item" else answer.restart():
                            yield chunk
            # After a stop, the stream may have shown more than was saved, such as half a tool call.
            is_stopped = any(chunk["type"] == "abort" for chunk in answer.held)
            if has_gap or is_stopped:
                earlier = 0 if turn.is_question else _ui_stream.count_steps(turn.message)
                for message in await self.history(session):
                    for chunk in answer.complete(message, earlier) if message["id"] == turn.answer_id else ():
                        yield chunk
            for chunk in [_STOPPED, *answer.held] if is_stopped else answer.held:
                yield chunk
        except errors.JobCancelled:
            yield _STOPPED
            yield {"type": "abort"}
        except errors.SnakepitError as error:
            yield {"type": "error", "errorText": f"The turn failed ({_describe(error)})."}


def _describe(error: Exception) -> str:
    """What the browser may know about an error: its type, and the size limit that it is about."""
    kind = error.type if isinstance(error, errors.ToolError) else type(error).__name__
    limit = _SIZE_LIMIT.search(str(error))
    return f"{kind}: too large for {limit[0]}" if limit else kind


def _with_size_limit(request: Request) -> Request:
    """A request that stops reading at the limit."""
    received_bytes = 0

    def check(size: int) -> None:
        if size > _BODY_BYTES_MAX:
            raise HTTPException(
                413, f"The chat exceeds {_BODY_BYTES_MAX >> 20} MiB. Send only its last message."
            )

    async def receive() -> MutableMapping[str, Any]:
        nonlocal received_bytes
        event = await request.receive()
        received_bytes += len(event.get("body", b""))
        check(received_bytes)
        return event

    with contextlib.suppress(ValueError):
        check(int(request.headers.get("content-length", "")))
    return Request(request.scope, receive)


async def _read_ahead(request: Request) -> tuple[Request, str | None]:
    """An unread copy of the request, and the chat's id if the body is larger than one message may be."""
    # Other sites can post forms with the user's cookies, but not JSON.
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != "application/json":
        raise HTTPException(415, "The body must be application/json.")
    events: deque[MutableMapping[str, Any]] = deque()

    async def receive() -> MutableMapping[str, Any]:
        return events.popleft() if events else await request.receive()

    size = 0
    while size <= _large_values.BYTES_MAX:
        if events and not events[-1].get("more_body"):
            return Request(request.scope, receive), None
        events.append(await request.receive())
        size += len(events[-1].get("body", b""))
    start = b"".join(event.get("body", b"") for event in events).partition(b'"messages"')[0]
    with contextlib.suppress(ValueError, LookupError, RecursionError):
        if (chat := json.loads(start + b'"messages":[]}')["id"]) and isinstance(chat, str):
            return Request(request.scope, receive), chat
    raise HTTPException(413, f"A request above {_large_values.LIMIT} must have `id` before `messages`.")


async def _read_body(request: Request) -> dict[str, Any]:
    """The request of `useChat` with only its new message. Otherwise each turn would log the whole chat."""
    with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
        body = await request.json()
        # An approval names its message, which need not be the last one.
        named = [
            it for it in body["messages"] if it["role"] == "assistant" and it["id"] == body.get("messageId")
        ]
        message = (named or body["messages"])[-1]
        has_ids = all(isinstance(it["id"], str) and it["id"] for it in (body, message))
        has_parts = isinstance(message["parts"], list) and all(
            isinstance(it, dict) for it in message["parts"]
        )
        body = {**body, "messages": [message]}
        if _large_values.size_of(body) > _large_values.BYTES_MAX:
            raise HTTPException(413, f"The message and its attachments exceed {_large_values.LIMIT}.")
        has_role = message["role"] in ("user", "assistant")
        if has_ids and has_parts and has_role and not _large_values.references(body):
            return dict(body)
    raise HTTPException(400, "The body must be a request of useChat, with an id and messages.")


def _respond(chunks: AsyncGenerator[Chunk, None]) -> Response:
    return StreamingResponse(_events(chunks), media_type="text/event-stream", headers=_HEADERS)


async def _events(chunks: AsyncGenerator[Chunk, None]) -> AsyncIterator[str]:
    """Server-sent events, with comments while there are no chunks."""
    pending = asyncio.ensure_future(anext(chunks, None))
    try:
        while True:
            if not (await asyncio.wait([pending], timeout=_KEEPALIVE_S))[0]:
                yield ": keepalive\n\n"
            elif (chunk := pending.result()) is None:
                break
            else:
                pending = asyncio.ensure_future(anext(chunks, None))
                yield f"data: {json.dumps(chunk)}\n\n"
    finally:
        # This closes the job's stream, if the browser has left.
        pending.cancel()
    yield "data: [DONE]\n\n"


def _refuse(_request: Request, error: Exception) -> Response:
    if isinstance(error, errors.Refused) and _wording.is_erased(error.message):
        return PlainTextResponse("This account was erased.", 410)
    status = next((code for kind, code in _STATUSES.items() if isinstance(error, kind)), 503)
    # A chat without messages need not have a session.
    level = logging.INFO if isinstance(error, errors.SessionNotFoundError) else logging.WARNING
    logging.getLogger("snakepit.integrations").log(
        level, "chat_app answers %d: %s", status, type(error).__name__
    )
    return PlainTextResponse(f"The request failed ({_describe(error)}).", status)
