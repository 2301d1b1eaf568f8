"""The model provider and the shop of the example agent, as one server that can hold any of their requests."""

from __future__ import annotations

import contextlib
import itertools
import json
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.waiting import WAIT_S

# A refund passes these points, in this order. Each "model" is a request before its first token.
POINTS = (
    *("model 1", "tokens 1", "find_order", "model 2", "tokens 2"),
    *("refund", "model 3", "tokens 3", "commit"),
)
# This replaces the example's shop.py.
SHOP = """
import os, httpx2

http = httpx2.AsyncClient(base_url=os.environ["OPENAI_BASE_URL"], timeout=None)

async def find_order(customer, order):
    return (await http.post("find_order", json={})).json()

async def pay_back(customer, order, amount, key):
    refund = {"customer": customer, "amount": amount, "key": key, "release": RELEASE}
    response = await http.post("refund", json=refund)
    return response.raise_for_status().json()
"""
# The backend for `PAYING_AGENT`: its customers and staff share their chats.
SHARED_CHATS = """
from fastapi import FastAPI
from fastapi.staticfiles import StaticFiles
from snakepit import connect_async
from snakepit.integrations.ai_sdk import chat_app
from snakepit.integrations.pydantic_ai import ui_messages

app, cluster = FastAPI(), connect_async()

async def conversation(request, chat):
    if request.method == "POST":
        await cluster.create_session(f"chat-ann/{chat}")
    return cluster.session(f"chat-ann/{chat}").with_options(principal=request.cookies.get("user", "customer"))

app.mount("/api/chat", chat_app("chat", conversation, ui_messages))
app.get("/api/refunds/{chat}")(lambda: [])
app.mount("/", StaticFiles(directory="page", html=True))
"""
# An agent that pays during its turn. Its validator runs after the last step of an answer, before the commit.
PAYING_AGENT = """
import os, shop
from pydantic_ai import Agent, DeferredToolRequests, RunContext
from snakepit import AsyncTransaction, durable
from snakepit.integrations.pydantic_ai import chat_turn

agent = Agent(os.environ["MODEL"], output_type=[str, DeferredToolRequests])

@agent.tool_plain
async def find_order(order: str):
    return await shop.find_order("ann", order)

@agent.tool(requires_approval=True)
async def refund(ctx: RunContext, order: str, amount: int):
    return await shop.pay_back("ann", order, amount, key=ctx.tool_call_id)

@durable(serial=True, retries=3, timeout_s=3600, idle_timeout_s=120)
async def chat(session: AsyncTransaction, request: dict):
    async for chunk in chat_turn(agent, session, request, may_approve=session.caller.startswith("staff-")):
        yield chunk

@agent.output_validator
async def before_commit(ctx: RunContext, text):
    if not ctx.partial_output:
        await shop.http.post("commit", json={})
    return text
"""


class World(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.numbers = itertools.count(1)
        self.released = threading.Event()
        self.reset()

    def reset(self) -> None:
        self.released.set()
        self.passed: Counter[str] = Counter()
        self.refunds: list[dict[str, Any]] = []
        self.prompts: list[list[dict[str, Any]]] = []
        # The statuses with which the next requests at a point fail.
        self.failures: dict[str, list[int]] = {}
        self._held_at = ""

    def hold(self, point: str) -> None:
        """Hold the next request at this point, until `released` is set."""
        self.reached, self.released = threading.Event(), threading.Event()
        self._held_at = point

    def wait(self) -> None:
        assert self.reached.wait(WAIT_S), self.passed

    def reach(self, point: str) -> None:
        self.passed[point] += 1
        if point == self._held_at:
            self._held_at, released = "", self.released
            self.reached.set()
            released.wait(2 * WAIT_S)


class _Request(BaseHTTPRequestHandler):
    server: World

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        name = self.path.rpartition("/")[2]
        # The worker may have been killed.
        with contextlib.suppress(ConnectionError):
            if name == "completions":
                self.complete(body["messages"], is_stream=body.get("stream", False))
                return
            if name == "refund":
                self.server.refunds.append(body)
            self.server.reach(name)
            statuses = self.server.failures.get(name)
            self.begin(statuses.pop() if statuses else 200, "application/json")
            self.wfile.write(b'"ok"')

    def complete(self, messages: list[dict[str, Any]], *, is_stream: bool) -> None:
        """Like a real model, this words each response differently, and gives each call a new id."""
        self.server.prompts.append(messages)
        number, last = next(self.server.numbers), messages[-1]
        if last["role"] == "user":
            step, tool = 1, "find_order" if "refund" in last["content"] else ""
        else:
            step, tool = (2, "refund") if last["tool_call_id"].startswith("find_order") else (3, "")
        self.server.reach(f"model {step}")
        if statuses := self.server.failures.get(f"model {step}"):
            self.begin(statuses.pop(), "application/json")
            self.wfile.write(b'{"error": {"message": "a secret of the provider"}}')
            return
        arguments = {"order": "A17"} | ({"amount": 40} if tool == "refund" else {})
        function = {"name": tool, "arguments": json.dumps(arguments)}
        calls = (
            [{"index": 0, "id": f"{tool}-{number}", "type": "function", "function": function}] if tool else []
        )
        if not is_stream:
            message = {"role": "assistant", "content": f"Reply {number} in step {step}.", "tool_calls": calls}
            choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if tool else "stop"}
            reply = {"id": "1", "object": "chat.completion", "created": 1, "model": "m", "choices": [choice]}
            self.begin(200, "application/json")
            self.wfile.write(json.dumps(reply).encode())
            return
        self.begin(200, "text/event-stream")
        self.delta({"role": "assistant", "content": f"Reply {number}"})
        self.server.reach(f"tokens {step}")
        if self.server.failures.pop(f"tokens {step}", None):
            self.wfile.write(b'data: {"error": {"message": "overloaded"}}\n\n')
            return
        self.delta({"content": f" in step {step}."})
        if tool:
            self.delta({"tool_calls": calls})
        self.delta({}, "tool_calls" if tool else "stop")

    def begin(self, status: int, content_type: str) -> None:
        self.send_response_only(status)
        # Snakepit retries, not the provider's SDK.
        for header in (("Content-Type", content_type), ("X-Should-Retry", "false")):
            self.send_header(*header)
        if status == 429:
            self.send_header("Retry-After", "0")
        self.end_headers()

    def delta(self, delta: dict[str, Any], finish_reason: str | None = None) -> None:
        choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
        chunk = {
            "id": "1",
            "object": "chat.completion.chunk",
            "created": 1,
            "model": "m",
            "choices": [choice],
        }
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())
