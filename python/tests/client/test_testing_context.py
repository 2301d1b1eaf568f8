"""Every way to run a tool in memory has the test's context variables, and shows the tool's exception."""

from __future__ import annotations

import asyncio
import re
import sys
import traceback
import warnings
from collections.abc import AsyncIterator, Iterator
from contextvars import ContextVar, copy_context
from dataclasses import replace
from pathlib import Path

import pytest

import snakepit
from snakepit import AsyncSession, Session, durable, errors, step, testing, tool, until_stopped, workflow
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods

# Like the variable behind pydantic-ai's `agent.override`.
MODEL = ContextVar("model", default="real")


def model() -> str:
    if MODEL.get() == "broken":
        raise ConnectionError("the model is unreachable")
    return MODEL.get()


def tokens() -> Iterator[str]:
    yield ""
    yield model()


@tool
def plain() -> Iterator[str]:
    yield from tokens()


@tool
async def plain_async() -> AsyncIterator[str]:
    for token in tokens():
        yield token


@durable(serial=True, retries=2)
def turn() -> Iterator[str]:
    yield from until_stopped(tokens())


@durable(serial=True, retries=2, retry_delay_s=0)
async def turn_async() -> AsyncIterator[str]:
    async for token in until_stopped(plain_async()):
        yield token


@durable
def without_retries() -> Iterator[str]:
    yield from tokens()


@step
def write(session: Session) -> str:
    session.emit("chat", "draft")
    return model()


@step
async def write_async(session: AsyncSession) -> str:
    session.emit("chat", "draft")
    return await asyncio.to_thread(model)


@workflow(retries=2)
def flow(session: Session) -> str:
    return write(session)


@workflow(retries=2)
async def flow_async(session: AsyncSession) -> str:
    return await write_async(session)


@workflow
def parent(session: Session) -> str:
    return session.submit("turn").result()


STREAMS = ["plain", "plain_async", "turn", "turn_async", "without_retries"]
JOBS = [*STREAMS, "flow", "flow_async", "parent"]
TOOLS = [globals()[name] for name in JOBS]
WAYS = [*(("stream", name) for name in STREAMS), *((way, name) for way in ("job", "result") for name in JOBS)]


def run_sync(way: str, name: str) -> str:
    with testing.connect(TOOLS) as client:
        session = client.create_session("s")
        if way == "stream":
            return list(client.stream(name, session))[-1]
        job = session.submit(name)
        if way == "job":
            list(job.stream())
        return job.result()


def run_async(way: str, name: str) -> str:
    async def run() -> str:
        async with testing.connect_async(TOOLS) as client:
            session = await client.create_session("s")
            if way == "stream":
                return [item async for item in client.stream(name, session)][-1]
            job = await session.submit(name)
            if way == "job":
                [item async for item in job.stream()]
            return await job.result()

    return asyncio.run(run())


def with_model(name: str, function, *arguments):
    context = copy_context()
    context.run(MODEL.set, name)
    return context.run(function, *arguments)


@pytest.mark.parametrize("run", [run_sync, run_async])
@pytest.mark.parametrize(("way", "name"), WAYS)
def test_the_fake_model_answers(run, way, name):
    assert with_model("fake", run, way, name) == "fake"


@pytest.mark.parametrize("run", [run_sync, run_async])
@pytest.mark.parametrize(("way", "name"), WAYS)
def test_a_failure_shows_its_exception(run, way, name):
    with pytest.raises(errors.SnakepitError) as raised:
        with_model("broken", run, way, name)
    assert "ConnectionError: the model is unreachable" in str(raised.value)
    assert ", in model" in "".join(traceback.format_exception(raised.value))


def test_a_stream_has_the_context_of_its_reader_too():
    with testing.connect(TOOLS) as client:
        stream = client.create_session("s").submit("turn").stream()
        assert with_model("fake", list, stream) == ["", "fake"]


def test_an_abandoned_job_does_not_keep_the_output_of_later_tests():
    @durable
    async def endless() -> AsyncIterator[int]:
        yield 1
        await asyncio.sleep(3600)

    stdout = sys.stdout
    with testing.connect([endless]) as client:
        assert next(client.submit("endless").stream()) == 1
    assert sys.stdout is stdout


def test_no_header_that_the_package_sends_causes_a_warning():
    package = Path(snakepit.__file__).parent
    # `_status` has the headers of responses, and `_schemas` a keyword. Only real connections add these.
    files = [path for path in package.rglob("*.py") if not {"_status.py", "_schemas"} & set(path.parts)]
    added = {_methods.INDEX, _methods.HISTORY, _methods.CALL_TOKEN, "x-snakepit-correlation-id"}
    names = {name for path in files for name in re.findall(r'"(x-snakepit-[a-z-]+)"', path.read_text())}
    assert "x-snakepit-use" in names
    ping = replace(_methods.PING, metadata=tuple((name, "1") for name in names - added))
    with testing.connect(TOOLS) as client, warnings.catch_warnings(action="error"):
        client._endpoints.unary(ping, pb.PingRequest())
