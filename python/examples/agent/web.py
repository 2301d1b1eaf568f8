"""The backend. It keeps no state, so you can restart it or run several copies."""

from pathlib import Path

from fastapi import FastAPI, Request
from fastapi.staticfiles import StaticFiles

from snakepit import AsyncSession, connect_async
from snakepit.integrations.ai_sdk import chat_app
from snakepit.integrations.pydantic_ai import ui_messages

app, cluster = FastAPI(openapi_url=None), connect_async()


async def conversation(request: Request, chat: str) -> AsyncSession:
    user = request.cookies.get("user", "customer")  # check the login here, and that this chat is theirs
    if request.method == "POST":
        await cluster.create_session(f"chat-{chat}")
    return cluster.session(f"chat-{chat}").with_options(principal=user)


app.mount("/api/chat", chat_app("chat", conversation, ui_messages))
app.mount("/", StaticFiles(directory=Path(__file__).with_name("page"), html=True))
