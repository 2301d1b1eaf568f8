"""A connection that a library opens outside a step blocks the job, and the reason names that library."""

import asyncio
import socket

import agents
import httpx
import openai
import pydantic_ai as ai
import pytest
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from snakepit import testing, workflow
from snakepit.errors import Refused


async def pydantic_agent(url):
    await ai.Agent(OpenAIChatModel("m", provider=OpenAIProvider(url, api_key="none"))).run("Hi")


async def openai_agent(url):
    model = agents.OpenAIChatCompletionsModel("m", openai.AsyncOpenAI(base_url=url, api_key="none"))
    config = agents.RunConfig(tracing_disabled=True)
    await agents.Runner.run(agents.Agent("a", model=model), "Hi", run_config=config)


async def async_request(url):
    await httpx.AsyncClient().get(url)


async def sync_request(url):
    httpx.get(url)  # noqa: ASYNC210


async def own_connection(url):
    await asyncio.open_connection("127.0.0.1", httpx.URL(url).port)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize(
    ("connect", "library"),
    [
        (pydantic_agent, "pydantic_ai"),
        (openai_agent, "agents"),
        (async_request, "httpx"),
        (sync_request, "httpx"),
        (own_connection, ""),
    ],
)
def test_the_reason_names_the_library(connect, library, host):
    @workflow
    async def run(url: str) -> None:
        await connect(url)

    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        testing.connect([run]) as client,
        pytest.raises(Refused) as refused,
    ):
        client.submit("run", url=f"http://{host}:{server.getsockname()[1]}")
    reason = str(refused.value)
    assert f"of the library {library}" in reason if library else "library" not in reason
    assert ("SnakepitSteps()" in refused.value.hint) == (library == "pydantic_ai")
