"""The models of the agent. A model is a function that returns the next message of a chat."""

import sys
from collections.abc import Callable

Message = dict[str, str]
Model = Callable[[list[Message]], str]

SMALL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SCRIPTED = "scripted"


def load(name: str) -> Model:
    """A model of the Hugging Face hub or from a folder, or the scripted one if it cannot be loaded."""
    if name == SCRIPTED:
        return scripted
    try:
        from transformers import pipeline

        generate = pipeline("text-generation", model=name)
    except Exception as error:
        print(f"using the scripted model, because {name} cannot be loaded: {error}", file=sys.stderr)
        return scripted

    def answer(messages: list[Message]) -> str:
        (result,) = generate(messages, max_new_tokens=80, do_sample=False)
        return str(result["generated_text"][-1]["content"])

    return answer


def scripted(messages: list[Message]) -> str:
    """Fixed answers, for tests and for machines without a model."""
    request = messages[-1]["content"]
    if "numbered list" in request:
        return "1. Collect the facts\n2. Write a draft\n3. Check the draft"
    return f"Notes about this step: {request.rpartition(': ')[2]}."
