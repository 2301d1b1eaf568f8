"""Tools that store a chat under the id of their session."""

from langgraph.checkpoint.base import empty_checkpoint

from snakepit import AsyncSession, durable, tool
from snakepit.integrations.google_adk import SnakepitSessionService
from snakepit.integrations.langgraph import SnakepitSaver, SnakepitStore
from snakepit.integrations.openai_agents import SnakepitSession
from tests.frameworks import agent_tools, common  # noqa: F401
from tests.jobs.outside import Outside


async def store_chats(name, cluster="", prefix=""):
    async with SnakepitSaver(cluster, prefix=prefix) as saver:
        await saver.aput({"configurable": {"thread_id": name}}, empty_checkpoint(), {}, {})
    history = SnakepitSession(name, cluster, prefix=prefix)
    await history.add_items([{"role": "user", "content": "Hi"}])
    await history.close()


@durable
async def chat(session: AsyncSession, prefix: str = "", other: str = "") -> None:
    await store_chats(other or session.id, prefix=prefix)
    service = SnakepitSessionService(prefix=prefix)
    await service.create_session(app_name="app", user_id=session.id, session_id=other or session.id)
    await service.close()
    async with SnakepitStore(prefix=prefix) as store:
        await store.aput((session.id,), "note", {})


@durable
async def keep_writing(session: AsyncSession, outside: str) -> None:
    try:
        while True:
            await store_chats(session.id)
            Outside(outside).note("written")
    finally:
        Outside(outside).note("ended")


@durable
async def delete_in_job(session: AsyncSession) -> None:
    await session.delete_session()


@tool
async def delete_in_call(session: AsyncSession) -> None:
    await session.delete_session()
