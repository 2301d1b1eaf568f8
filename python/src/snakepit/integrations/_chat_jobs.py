"""Finds, retries or submits the job for a request of `useChat`.

A job is named after its message, so a repeated request follows it instead of asking twice. A retry keeps the
job's finished steps, but also its arguments, which the log then shows under the new caller's name. So a
caller retries somebody else's job only if their own request would have had the same arguments.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

from snakepit import errors
from snakepit._client._aio_job import AsyncJob
from snakepit._client._aio_session import AsyncSession
from snakepit._client._ops.jobs import JobStatus
from snakepit.integrations import _large_values
from snakepit.integrations._parts import is_too_large
from snakepit.integrations._ui_stream import Message, approvals_in, replaces_answer

Body = dict[str, Any]
_RETRYABLE: Final = ("failed", "cancelled")


async def submit(
    session: AsyncSession, tool: str, body: Body, history: Callable[[AsyncSession], Awaitable[list[Message]]]
) -> AsyncJob[Any]:
    """The job that answers a request."""
    [message] = body["messages"]
    is_question = message["role"] == "user"
    content = message["parts"] if is_question else [it.get("approval") for it in approvals_in(message)]
    # Read this first: if another approver's job has ended the wait meanwhile, we find that job below.
    decided = None if is_question else _decide_saved_answer(message, await history(session))
    job, status = await _find(session, tool, message["id"], content)
    if decided is not None:
        body = {**body, "messages": [decided]}
    is_unverified = status is None and not is_question and decided is None
    if is_unverified or (status is not None and await _is_foreign(session, status, body)):
        job, status = await _find(session, tool, message["id"], content, session._scope.principal)

    # This error means that a concurrent request for the same message was first.
    with contextlib.suppress(errors.AlreadyExists):
        if status is not None and status.state in _RETRYABLE:
            await _retry(job)
        elif status is None or (status.state == "succeeded" and is_question and replaces_answer(body)):
            await _start(session, tool, body, job_name=job.name, replace_job=status is not None)
    return job


async def _find(session: AsyncSession, *key: object) -> tuple[AsyncJob[Any], JobStatus | None]:
    digest = hashlib.sha256(json.dumps(key, sort_keys=True).encode()).hexdigest()
    job = session.job(f"turn-{digest[:32]}")
    try:
        return job, await job.status(arguments=True)
    except errors.NotFound:
        return job, None


def _decide_saved_answer(message: Message, saved: list[Message]) -> Message | None:
    """The saved answer with only the decisions of `message` added. None unless they are pending."""
    decisions = {_approval_id(part): part.get("approval") for part in approvals_in(message)}
    answer = next((it for it in reversed(saved) if it["id"] == message["id"]), None)
    if answer is None or not decisions:
        return None
    parts = [dict(part) for part in answer["parts"]]
    for part in parts:
        if part.get("state") == "approval-requested" and _approval_id(part) in decisions:
            part.update(state="approval-responded", approval=decisions.pop(_approval_id(part)))
    return None if decisions else {**answer, "parts": parts}


def _approval_id(part: dict[str, Any]) -> str:
    approval = part.get("approval")
    return str(approval.get("id")) if isinstance(approval, dict) else ""


async def _is_foreign(session: AsyncSession, status: JobStatus, body: Body) -> bool:
    """Whether a retry would attribute something to this caller that only another one has sent."""
    principal = session._scope.principal
    # A service token adds its prefix.
    if status.state not in _RETRYABLE or not principal or f"/{status.principal}".endswith(f"/{principal}"):
        return False
    earlier = (status.arguments or {}).get("request")
    return earlier is None or _extras(await _large_values.resolve(session, earlier)) != _extras(body)


def _extras(body: Body) -> Body:
    """What a request says besides its decisions."""
    if body["messages"][-1]["role"] == "user":
        return {key: value for key, value in body.items() if key not in ("trigger", "messageId")}
    return {key: value for key, value in body.items() if key not in ("trigger", "messageId", "messages")}


async def _start(session: AsyncSession, tool: str, body: Body, **options: Any) -> None:
    try:
        await session.submit(tool, request=body, **options)
    except errors.SnakepitError as error:
        if not is_too_large(error):
            raise
        await session.submit(tool, request=await _large_values.fit(session, body, room=0), **options)


async def _retry(job: AsyncJob[Any]) -> None:
    try:
        # The user has asked for this turn again, whatever it has done so far.
        await job.retry(force=True)
    except errors.Refused:
        if (await job.status()).state in _RETRYABLE:
            raise
