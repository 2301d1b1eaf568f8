"""The steps of an external worker stream like those of a node's own."""

from __future__ import annotations

from tests.fleet.site import Site, Start
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

TOOLS = """
import asyncio
from snakepit import AsyncSession, step, until_stopped, workflow

@step
def greet(session):
    session.emit("chat", "Hello")

@step
async def ramble(session):
    session.emit("chat", "Once upon")
    await until_stopped(asyncio.Event().wait())

@workflow
async def talk(session: AsyncSession):
    greet(session)
    await ramble(session)
"""


def test_sync_and_async_steps_emit(site: Site, start: Start) -> None:
    start(site.project(TOOLS))
    site.wait_for_tool("talk")
    session = site.new_session()
    with session.watch("chat", drafts=True) as watch:
        job = session.submit("talk")
        next(it for it in watch if it.kind == "draft" and it.value["text"] == "Once upon")
    job.stop()
    job.result(WAIT_S)
    saved = [(part["text"], part.get("interrupted")) for part in session["chat"]]
    assert saved == [("Hello", None), ("Once upon", True)]
