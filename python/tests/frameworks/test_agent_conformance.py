"""pydantic-ai's own suite for durable engines, with `SnakepitSteps` in a job of the in-memory client."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, ClassVar

import pytest
from pydantic_ai import Agent
from pydantic_ai.durable_exec import DurabilityEngineSpec, conformance

from snakepit import Job, durable, errors, testing
from snakepit._proto.session_v1_pb2 import PutStepRequest
from snakepit._testing._jobs import Stored
from snakepit.integrations.pydantic_ai import SnakepitSteps


class Steps(SnakepitSteps):
    engine_spec: ClassVar = DurabilityEngineSpec(
        engine_name="Snakepit", durable_unit_noun="step", durable_container_noun="job"
    )


class Engine:
    """Every attempt fails after its run, so that it can be retried."""

    name = "Snakepit"

    def __init__(self) -> None:
        self.steps: dict[bytes, Any] = {}
        self.names: dict[bytes, str] = {}
        self.output: str | BaseException = ""

        @durable(retries=0)
        async def run(prompt: str) -> None:
            try:
                self.output = (await self.agent.run(prompt)).output
            except Exception as error:
                self.output = error
            raise ConnectionError

        self.client = testing.connect([run])

    def durability(self) -> Any:
        return Steps()

    async def run(self, agent: Agent[None, str], prompt: str) -> conformance.EngineRun:
        self.agent = agent
        return await self._finish(self.client.submit("run", prompt=prompt))

    async def recover(self, run: conformance.EngineRun, *, after: int | None = None) -> conformance.EngineRun:
        if after is not None:
            for key in list(self.steps)[after:]:
                del self.steps[key]
        return await self._finish(self.client.job(run.id).retry(force=True))

    async def _finish(self, job: Job[Any]) -> conformance.EngineRun:
        with pytest.raises(errors.ToolError, match="ConnectionError"):
            await asyncio.to_thread(job.result)
        assert self.steps
        return conformance.EngineRun(job.id, self.output, [self.names[key] for key in self.steps])


class TestSnakepit(conformance.DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"

    @pytest.fixture
    def engine(self, monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
        engine = Engine()
        answer_step = Stored.answer_step

        def observe(job: Stored, request: Any) -> Any:
            engine.steps = job.steps
            if isinstance(request, PutStepRequest):
                engine.names[request.digest] = request.step
            return answer_step(job, request)

        monkeypatch.setattr(Stored, "answer_step", observe)
        with engine.client:
            yield engine
