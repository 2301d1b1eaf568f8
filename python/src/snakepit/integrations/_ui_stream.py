"""The AI SDK's messages, and the stream of chunks from which `useChat` builds an answer."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

Message = dict[str, Any]
Chunk = dict[str, Any]

# These promise that the turn is saved.
_AFTER_COMMIT: Final = ("tool-approval-request", "finish", "abort")


def answer_id(question_id: str) -> str:
    """The id of the answer to a question. It is the same in the stream and in the history."""
    return f"re-{question_id}"


def approvals_in(message: Message) -> list[dict[str, Any]]:
    """The parts of a message that approve or deny a tool call."""
    return [part for part in message["parts"] if part.get("state") == "approval-responded"]


def replaces_answer(request: Mapping[str, Any]) -> bool:
    """Whether a request with a question regenerates or edits it."""
    return request.get("trigger") == "regenerate-message" or request.get("messageId") is not None


def count_steps(message: Message) -> int:
    """The number of model responses in an answer."""
    return sum(part.get("type") == "step-start" for part in message["parts"])


class Answer:
    """Joins the attempts of a job into one message.

    The page can only undo its current step. Later attempts replay the earlier ones, so these are skipped.
    """

    def __init__(self) -> None:
        self.held: list[Chunk] = []
        self._steps = self._to_skip = 0

    def restart(self) -> Iterator[Chunk]:
        """What to send when the job starts over."""
        self._to_skip, self.held = self._steps, []
        if self._steps:
            yield {"type": "reset-step"}

    def complete(self, saved: Message, earlier_steps: int) -> Iterator[Chunk]:
        """What makes the page equal to the saved answer, of which it had `earlier_steps` before this job."""
        end = [chunk for chunk in self.held if chunk["type"] == "abort"] or [{"type": "finish"}]
        yield from self.restart()
        steps = 0
        for chunk in chunks_of(saved):
            steps += chunk["type"] == "start-step"
            if steps > earlier_steps:
                yield from self.add(chunk)
            elif chunk["type"].startswith("tool-output-"):
                yield chunk
        self.held += end

    def add(self, chunk: Chunk) -> Iterator[Chunk]:
        """What to send for a chunk now."""
        kind = chunk["type"]
        if kind in _AFTER_COMMIT:
            self.held.append(chunk)
        elif self._to_skip:
            self._to_skip -= kind == "start-step"
            # A tool that runs again can have another result.
            if kind.startswith("tool-output-"):
                yield chunk
        elif kind != "start":
            self._steps += kind == "start-step"
            yield chunk


def chunks_of(message: Message) -> Iterator[Chunk]:
    """The chunks that build the parts of a saved answer."""
    for number, part in enumerate(message["parts"]):
        kind = part["type"]
        if kind == "step-start":
            yield {"type": "start-step"}
        elif kind in ("text", "reasoning"):
            yield {"type": f"{kind}-start", "id": str(number)} | _only(part, "providerMetadata")
            yield {"type": f"{kind}-delta", "id": str(number), "delta": part["text"]}
            yield {"type": f"{kind}-end", "id": str(number)}
        elif "toolCallId" in part:
            yield from _tool_chunks(part)
        else:
            # Files, sources and data have the same form as parts and as chunks.
            yield part


def _tool_chunks(part: dict[str, Any]) -> Iterator[Chunk]:
    call, state = _only(part, "toolCallId"), part["state"]
    name = part.get("toolName") or part["type"].removeprefix("tool-")
    given = {"toolName": name, "input": part.get("input"), "dynamic": part["type"] == "dynamic-tool"}
    yield {"type": "tool-input-available"} | call | given | _only(part, "providerExecuted")
    if state == "approval-requested":
        yield {"type": "tool-approval-request", "approvalId": part["approval"]["id"]} | call
    elif state == "output-available":
        yield {"type": "tool-output-available", "output": part.get("output")} | call
    elif state.startswith("output-"):
        yield {"type": f"tool-{state}"} | call | _only(part, "errorText")


def _only(part: dict[str, Any], key: str) -> dict[str, Any]:
    return {key: part[key]} if key in part else {}
