"""However often a LangGraph turn is retried, each call of a step runs once, and has its own key."""

import asyncio
import contextlib
import itertools
import random
import uuid

import pytest
from langchain_core.messages import AIMessage
from langgraph.func import task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import interrupt

from snakepit import current_job, step
from snakepit.integrations.langgraph import SnakepitSaver
from tests.frameworks.graph_stage import serving, sync_and_async

# LangGraph crashes if a subgraph without a checkpointer inherits `durability="sync"`.
pytestmark = pytest.mark.filterwarnings("ignore:`durability` has no effect")
RETRIES = 12


class Plan:
    """A random graph. Its nodes and tasks call the same step without arguments, and some fail once."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.names = (f"n{number}" for number in itertools.count())
        self.calls, self.failures, self.keys = 0, 0, []

        @step
        def pay() -> None:
            self.keys.append(current_job().idempotency_key)

        self.pay = pay

    def action(self):
        count = self.random.randint(0, 2)
        self.calls += count
        errors = [ConnectionError] if self.failures < RETRIES and self.random.random() < 0.35 else []
        self.failures += len(errors)
        fails_after = self.random.randint(0, count)

        def act():
            for number in range(count + 1):
                if number == fails_after and errors:
                    raise errors.pop()
                if number < count:
                    self.pay()

        return act

    def node(self, depth):
        nesting = ["subgraph", "call", "uncheckpointed", "in step"] if depth else []
        kind = self.random.choice(["plain", "tasks", *nesting])
        if kind == "subgraph":
            return self.builder(depth - 1).compile()
        before, after = self.action(), self.action()
        tasks = [task(name="work")(self.action()) for _ in range(2 if kind == "tasks" else 0)]
        name = next(self.names)
        if kind in nesting:
            inner = self.builder(depth - 1).compile(checkpointer=False if kind == "uncheckpointed" else None)

        def call_inner() -> None:
            inner.invoke({"messages": []}, durability="async")

        def run(_state):
            before()
            for future in [start() for start in tasks]:
                future.result()
            if kind in nesting:
                (step(call_inner, name=name) if kind == "in step" else call_inner)()
            after()

        return run

    def builder(self, depth):
        builder, previous = StateGraph(MessagesState), START
        for _ in range(self.random.randint(1, 3)):
            layer = [next(self.names) for _ in range(self.random.randint(1, 2))]
            for name in layer:
                builder.add_node(name, self.node(depth)).add_edge(previous, name)
            previous = layer
        return builder


@pytest.mark.parametrize("seed", range(30))
def test_equal_steps_run_once_each_in_generated_graphs(seed):
    plan = Plan(seed)
    graph = plan.builder(depth=seed % 3).compile(SnakepitSaver())
    with serving(graph, retries=RETRIES) as (client, session):
        job = session.submit("invoke", content="Go")
        client.run_jobs(advance_s=86400)
        job.result()
    assert len(plan.keys) == len(set(plan.keys)) == plan.calls


@sync_and_async
@pytest.mark.parametrize("is_approval", [False, True])
def test_a_step_that_fails_keeps_its_key_after_an_equal_one_in_another_node(tool, is_approval):
    keys = []

    @step
    def pay() -> None:
        keys.append(current_job().idempotency_key)
        if len(keys) == 2:
            raise ConnectionError

    def ask(_state):
        if is_approval:
            interrupt({"to": "staff"})

    nodes = [ask, ("deposit", lambda _: pay()), ("balance", lambda _: pay())]
    graph = StateGraph(MessagesState).add_sequence(nodes).add_edge(START, "ask").compile(SnakepitSaver())
    with serving(graph, retries=1) as (client, session):
        job = session.submit(tool, content="Go")
        if is_approval:
            job = session.submit(tool, content=True, interrupt_id=session.submit("pending").result()["staff"])
        client.run_jobs(advance_s=10)
        job.result()
    assert (len(keys), len(set(keys)), keys[1]) == (3, 2, keys[2])


@pytest.mark.filterwarnings("ignore:the step .* after one of its calls had failed")
@pytest.mark.parametrize("case", ["error handler", "agent with its own thread", "caught failure"])
def test_a_retry_tells_finished_tasks_from_others(case):
    paid, errors = [], [ConnectionError]

    @step
    def pay(to: str = "ann") -> None:
        paid.append(current_job().idempotency_key)
        if to == "nobody":
            raise LookupError

    def decline(_state):
        pay()
        raise LookupError

    def catch(_state):
        with contextlib.suppress(LookupError):
            pay("nobody")

    def fail_and_pay(state):
        if case == "error handler":
            pay()
        if errors:
            raise errors.pop()
        if case != "error handler":
            pay()

    helper = StateGraph(MessagesState).add_node("pay", lambda _: pay()).add_edge(START, "pay").compile()

    def delegate() -> None:
        """Ask the helper."""
        helper.invoke({"messages": []}, {"configurable": {"thread_id": uuid.uuid4().hex}})

    def request(_state):
        return {"messages": [AIMessage("", tool_calls=[{"id": "1", "name": "delegate", "args": {}}])]}

    builder = StateGraph(MessagesState).add_edge(START, "first")
    if case == "error handler":
        builder.add_node("first", decline, error_handler=fail_and_pay)
    elif case == "caught failure":
        builder.add_sequence([("first", catch), fail_and_pay])
    else:
        builder.add_sequence([("first", request), ToolNode([delegate]), fail_and_pay])
    with serving(builder.compile(SnakepitSaver()), retries=1) as (client, session):
        job = session.submit("invoke", content="Go")
        client.run_jobs(advance_s=10)
        job.result()
    assert len(paid) == len(set(paid)) == 2


def test_a_subgraph_that_was_called_again_after_an_error_keeps_its_steps():
    paid, errors = [], {"before": [ConnectionError], "after": [ConnectionError]}

    @step
    def pay() -> None:
        paid.append("ann")

    def fail_once(point):
        if errors[point]:
            raise errors[point].pop()

    nodes = {"a": lambda _: fail_once("before"), "b": lambda _: pay(), "c": lambda _: fail_once("after")}
    inner = StateGraph(MessagesState).add_sequence(list(nodes.items())).add_edge(START, "a").compile()

    def call(state):
        try:
            inner.invoke(state)
        except ConnectionError:
            inner.invoke(state)

    graph = StateGraph(MessagesState).add_node(call).add_edge(START, "call").compile(SnakepitSaver())
    with serving(graph, retries=1) as (client, session):
        job = session.submit("invoke", content="Go")
        client.run_jobs(advance_s=10)
        job.result()
    assert paid == ["ann"]


def test_parallel_async_nodes_keep_their_steps_apart():
    paid, errors = [], [ConnectionError]
    has_paid = {}

    @step
    async def pay() -> None:
        paid.append(current_job().idempotency_key)

    async def quick(_state):
        await pay()
        has_paid.setdefault("quick", asyncio.Event()).set()

    async def slow(_state):
        await has_paid.setdefault("quick", asyncio.Event()).wait()
        if errors:
            raise errors.pop()
        await pay()

    builder = StateGraph(MessagesState).add_node(quick).add_node(slow)
    graph = builder.add_edge(START, "quick").add_edge(START, "slow").compile(SnakepitSaver())
    with serving(graph, retries=1) as (client, session):
        job = session.submit("turn", content="Go")
        client.run_jobs(advance_s=10)
        job.result()
    assert len(paid) == len(set(paid)) == 2
