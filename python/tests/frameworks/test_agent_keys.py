"""The idempotency keys of an agent's tool that the model calls again after `ModelRetry`."""

import warnings

import pydantic_ai as ai
import pytest
from pydantic_ai.models.function import FunctionModel

from snakepit import RetryLater, current_job, step, testing
from snakepit.integrations.pydantic_ai import SnakepitSteps


@pytest.mark.parametrize("amounts", [(5, 5, 5, 5), (5, 6, 6, 6)])
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_an_equal_call_keeps_the_key_until_one_has_returned(amounts, is_nested, is_interrupted):
    keys, answers = [], []

    def model(messages, _info):
        if is_interrupted and len(answers) == current_job().attempt == 1:
            raise RetryLater(0)
        answers.append(number := len(messages) // 2)
        if number == len(amounts):
            return ai.ModelResponse([ai.TextPart("done")])
        return ai.ModelResponse([ai.ToolCallPart("refund", {"amount": amounts[number]})])

    def pay():
        keys.append(current_job().idempotency_key)

    def refund(amount: int) -> None:
        (step(pay) if is_nested else pay)()
        if len(keys) < 3:
            raise ai.ModelRetry("the bank has timed out")

    async def run():
        agent = ai.Agent(FunctionModel(model), tools=[refund], retries=3, capabilities=[SnakepitSteps()])
        await agent.run("Go")

    with testing.connect([run]) as client, warnings.catch_warnings(action="ignore"):
        job = client.create_session("s").submit("run")
        job.result()
        has_warning = "got an idempotency key after" in job.status().reason
    is_equal = amounts[0] == amounts[1]
    assert [keys.index(key) for key in keys] == ([0, 0, 0, 3] if is_equal else [0, 1, 1, 3])
    assert has_warning != is_equal
