"""A journal whose steps have emitted passes between today's workers and those of 0.9.0."""

import contextlib
from types import ModuleType

from tests.differential.test_releases import RELEASES, extract
from tests.jobs.nodes import POOL, Nodes
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

TOOLS = """
import asyncio, threading
from snakepit import AsyncSession, step, tool, workflow

@tool
def can_emit():
    return hasattr(AsyncSession, "emit")

@workflow
async def talk(session: AsyncSession):
    began = threading.Event()

    @step
    async def say(text, hangs):
        with open("ledger", "a") as ledger:
            ledger.write(f"{text} ")
        if hasattr(session, "emit"):
            session.emit("chat", text)
        if hangs:
            began.set()
            await asyncio.Event().wait()
        return text

    results = []
    for number in range(3):
        results.append(await say(f"whole{number}", False))
        began.clear()
        task = asyncio.create_task(say(f"cut{number}", True))
        await asyncio.to_thread(step(began.wait, name="wait"))
        task.cancel()
        await asyncio.wait([task])
        await session.wait_for(f"go{number}", timeout_s=3600)
    return results
"""


def test_neither_release_repeats_a_step_of_the_other(tmp_path, tmp_path_factory):
    extract(RELEASES["0.9.0"][0], old := tmp_path_factory.mktemp("release"))
    (tmp_path / "talk.py").write_text(TOOLS)

    def switch(*, is_old):
        env = {"PYTHONPATH": f"{old}/python/src"} if is_old else {}
        nodes.put_pool(POOL, ModuleType("talk"), 1, cwd=str(tmp_path), env=env)
        wait_until(lambda: len(list(client.workers())) == 1 and client.call("can_emit").value != is_old)

    def wait_for_round(number):
        wait_until(lambda: job.status().attempt > number and "waits for a variable" in job.status().reason)

    with contextlib.ExitStack() as stack:
        nodes = Nodes(1, stack, {})
        client, session = nodes.client, nodes.client.create_session("s")
        switch(is_old=False)
        job = session.submit("talk")
        for number in range(3):
            wait_for_round(number)
            switch(is_old=number != 1)
            session[f"go{number}"] = True
        assert job.result(WAIT_S) == ["whole0", "whole1", "whole2"]
        saved = [(part["text"], "interrupted" in part) for part in session["chat"]]
    assert saved == [("whole0", False), ("cut0", True), ("whole2", False), ("cut2", True)]
    assert (tmp_path / "ledger").read_text() == "whole0 cut0 whole1 cut1 whole2 cut2 "
