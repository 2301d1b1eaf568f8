"""The chat's only tool. Each call is a job, and the jobs of one conversation run in order."""

import os

from snakepit import AsyncTransaction, current_job, durable, until_stopped

if os.environ.get("OPENAI_BASE_URL"):
    from remote_model import model
else:
    from local_model import model


@durable(serial=True, retries=3, idle_timeout_s=120, rate="600/m")
async def answer(session: AsyncTransaction, text: str):
    question, reply = {"role": "user", "content": text}, ""
    history = [{"role": it["role"], "content": it["content"]} for it in await session.last("chat", 20)]
    async for token in until_stopped(model([*history, question])):
        reply += token
        yield token
    mark = {"stopped": True} if current_job().stopped else {}
    session.extend("chat", [question, {"role": "assistant", "content": reply, **mark}])
