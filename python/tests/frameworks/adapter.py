"""What `test_framework_laws.py` needs from a framework. Each `adapter_NAME.py` has a subclass `Adapter`."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from tests.frameworks import common  # noqa: F401


@dataclass
class Setup:
    """The agent to build. Its model is "lead", through the real client with `max_retries=0` and `KEY`."""

    api: str
    # The provider's address, without /v1.
    url: str
    # Async functions with docstrings.
    tools: list[Any] = field(default_factory=list)
    # If set, the agent also has the tool `delegate(input: str)`. It runs a sub-agent with these tools and the
    # model "helper", in the framework's usual way and without any mark.
    helper_tools: list[Any] | None = None
    # If set, `delegate` is a function of the program, which calls this before it runs the sub-agent.
    before_helper: Callable[[], object] | None = None
    # Whether `tools` need approval. A workflow asks `APPROVERS`, and rejects after `DEADLINE_S`.
    needs_approval: bool = False
    # Whether to use the option that accepts a stream without an end marker.
    accepts_cut: bool = False
    # The command line of an MCP server.
    mcp: list[str] | None = None


APPROVERS = "staff-*"
DEADLINE_S = 3600


class BaseAdapter:
    # Those of `provider.APIS` that the framework has a client for. Most tests use only the first.
    apis = ()
    # The parts of test ids that don't apply to this framework, with the reasons.
    exempt = {}  # noqa: RUF012
    # The option that the error for a missing end marker names, and the framework's word for deps.
    accept_option = ""
    deps_name = "deps"
    # The APIs with which a plain call raises if a text reaches its token limit.
    raises_at_limit = ()

    def __init__(self, setup):
        self.setup = setup
        # More Snakepit tools, such as a workflow's child job.
        self.tools = []

    def turn(self, session, text, interrupt_id=None):
        """In a serial @durable job with an `AsyncTransaction`: an async generator of the answer's text.

        The history is named after the session. With `interrupt_id`, `text` is True or False, and answers it.
        """
        raise NotImplementedError

    async def stored(self, session):
        """In a job: the messages that the turns have stored."""
        raise NotImplementedError

    async def run(self, session, text, *, customer="", history="", ignore=()):
        """In a workflow or a @durable job: return {"text": the answer, "tokens": the run's total usage}.

        In a workflow, the model streams, and the text goes to `session.emit("chat", …)`. `customer` is the
        field `customer` of deps, and is part of the instructions. `history` is the text of an earlier user
        message. `ignore` has the parts that a replay doesn't compare.
        """
        raise NotImplementedError

    def interrupts(self, job):
        """The ids of the approvals that a finished turn waits for."""
        result = job.result()
        return [it["id"] for it in result["interrupts"]] if isinstance(result, dict) else []
