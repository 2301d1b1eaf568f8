"""A chat turn merges tokens. It loses, reorders and holds back none of them, however the stream ends."""

import asyncio
import contextlib
import dataclasses
import itertools
import random

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models.function import FunctionModel

from snakepit import AsyncTransaction, current_job, durable, testing
from snakepit.integrations._pydantic_ai.deltas import Reader
from snakepit.integrations.pydantic_ai import chat_turn
from tests.frameworks.test_pydantic_ai import question
from tests.support.waiting import WAIT_S


def random_event(dice, text):
    index = int(dice.random() < 0.1)
    deltas = {
        70: ai.TextPartDelta(text),
        6: ai.TextPartDelta(text, provider_name="other"),
        3: ai.TextPartDelta(text, provider_name="other", provider_details={"id": text}),
        10: ai.ThinkingPartDelta(content_delta=text),
        2: ai.ThinkingPartDelta(content_delta=text, signature_delta=text, provider_name="other"),
        4: ai.ToolCallPartDelta(args_delta=text),
        5: None,
    }
    [delta] = dice.choices(list(deltas.values()), list(deltas))
    if delta is None:
        return ai.PartStartEvent(index=index, part=ai.TextPart(text))
    return ai.PartDeltaEvent(index=index, delta=delta)


def by_character(events):
    for event in events:
        text = getattr(getattr(event, "delta", None), "content_delta", "")
        for it in text:
            yield dataclasses.replace(event, delta=dataclasses.replace(event.delta, content_delta=it))
        if not text:
            yield event


@pytest.mark.parametrize("ending", ["end", "error"])
@pytest.mark.parametrize("seed", range(5))
def test_the_run_gets_all_that_was_read_in_order(seed, ending):
    dice, read, received, closed = random.Random(seed), [], [], []

    async def provider():
        try:
            for number in range(60):
                await asyncio.sleep(dice.choice([0, 0, 0, 0.002]))
                read.append(random_event(dice, chr(ord("A") + number)))
                yield read[-1]
            if ending == "error":
                raise ConnectionError
        finally:
            closed.append(True)

    async def main():
        reader = Reader()
        with pytest.raises(ConnectionError) if ending == "error" else contextlib.nullcontext():
            async for event in reader.merge(provider()):
                for _ in range(dice.randint(0, 3)):
                    await asyncio.sleep(0)
                received.append(event)
        await reader.close()
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())
    assert list(by_character(received)) == read
    assert len(received) < len(read)
    assert closed


@pytest.mark.parametrize("ending", ["silence", "stop", "token", "guard"])
def test_the_saved_text_is_the_streamed_one(ending):
    words = [f"{number} " for number in range(50)]
    deltas, closed = [], []

    class Guard(AbstractCapability):
        async def wrap_run_event_stream(self, _ctx, *, stream):
            async for event in stream:
                yield event
                if "".join(deltas).startswith("".join(words)):
                    return

    @durable(serial=True)
    async def chat(session: AsyncTransaction, request: dict) -> None:
        has_all, token = asyncio.Event(), ai.CancellationToken()

        async def respond(*_):
            try:
                for word in words:
                    yield word
                await asyncio.wait_for(has_all.wait(), WAIT_S)
                if ending == "silence":
                    return
                # These wait for the end of a pause.
                for word in words:
                    yield word
                {"stop": client.job(current_job().id).stop, "token": token.cancel}.get(ending, bool)()
                for word in itertools.cycle(words):
                    yield word
            finally:
                closed.append(True)

        agent = ai.Agent(FunctionModel(stream_function=respond), capabilities=[Guard()] * (ending == "guard"))
        async for chunk in chat_turn(agent, session, request, cancellation_token=token):
            if chunk["type"] == "text-delta":
                deltas.append(chunk["delta"])
            if "".join(deltas) == "".join(words):
                has_all.set()

    with testing.connect([chat]) as client:
        session = client.create_session("chat")
        session.submit("chat", request=question("1", "Count")).result()
        saved = session["chat"][-1]["parts"][0]["content"]
    assert (saved, deltas[0], closed) == ("".join(deltas), words[0], [True])
    assert saved.startswith("".join(words))
    assert len(deltas) < len(words)
