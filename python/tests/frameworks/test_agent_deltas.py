"""A chat turn merges tokens. It loses, reorders and holds back none of them, however the stream ends."""

import asyncio
import contextlib
import dataclasses
import random

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models.function import FunctionModel

from snakepit import AsyncTransaction, current_job, durable, testing
from snakepit.integrations._pydantic_ai import deltas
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
        reader = deltas.Reader()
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


class Turn:
    """One turn of a chat, whose model can wait until the reader has seen its words."""

    def __init__(self):
        self.deltas, self.token = [], ai.CancellationToken()

    async def until_shown(self, text):
        async with asyncio.timeout(WAIT_S):
            while "".join(self.deltas) != text:  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    def saved_text(self, respond, *capabilities):
        @durable(serial=True)
        async def chat(session: AsyncTransaction, request: dict) -> None:
            agent = ai.Agent(FunctionModel(stream_function=respond), capabilities=capabilities)
            async for chunk in chat_turn(agent, session, request, cancellation_token=self.token):
                if chunk["type"] == "text-delta":
                    self.deltas.append(chunk["delta"])

        with testing.connect([chat]) as self.client:
            session = self.client.create_session("chat")
            session.submit("chat", request=question("1", "Count")).result()
            return session["chat"][-1]["parts"][0]["content"]


def test_merged_text_arrives_although_the_model_falls_silent():
    turn, words = Turn(), [f"{number} " for number in range(200)]

    async def respond(*_):
        for word in words:
            yield word
        await turn.until_shown("".join(words))

    assert turn.saved_text(respond) == "".join(words)
    assert turn.deltas[0] == words[0]
    assert len(turn.deltas) < len(words)


@pytest.mark.parametrize("ending", ["stop", "token", "guard"])
def test_a_cut_answer_lacks_the_text_that_was_only_read(ending, monkeypatch):
    monkeypatch.setattr(deltas, "_pause_s", lambda _: WAIT_S)
    turn, has_read, closed = Turn(), asyncio.Event(), []

    class Guard(AbstractCapability):
        async def wrap_run_event_stream(self, _ctx, *, stream):
            async for event in stream:
                yield event
                if ending == "guard" and isinstance(event, ai.PartDeltaEvent):
                    await has_read.wait()
                    return

    async def respond(*_):
        try:
            yield "One "
            yield "two "
            await turn.until_shown("One two ")
            yield "three "
            yield "four "
            has_read.set()
            if ending == "stop":
                turn.client.job(current_job().id).stop()
            elif ending == "token":
                turn.token.cancel()
            await asyncio.Event().wait()
        finally:
            closed.append(True)

    assert turn.saved_text(respond, Guard()) == "".join(turn.deltas) == "One two "
    assert closed
