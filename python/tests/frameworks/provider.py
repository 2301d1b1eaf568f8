"""A model provider on a local port, with OpenAI's Chat Completions and Responses, and Anthropic's Messages.

Each model follows a script. A request is named after its model and round, such as "lead 0". The round is the
number of responses with tool calls since the user's last message, so the server needs no conversation state.
"""

import contextlib
import itertools
import json
import select
import threading
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.waiting import WAIT_S

APIS = ("chat", "responses", "anthropic")
KEY = "k3y0fTheAccount77x"
ANSWER = "Take two tablets, but never with alcohol."
# The usage of each response.
INPUT_TOKENS, OUTPUT_TOKENS = 100, 20


@dataclass
class Refuse:
    """An error response."""

    status: int
    headers: dict[str, str] = field(default_factory=dict)
    message: str = "Busy"
    code: str | None = None


@dataclass
class Cut:
    """A stream that ends in good order after some words, without its end marker. None sends all words."""

    words: int | None = 3


@dataclass
class Finish:
    """Chat Completions: some words, and then a chunk with this finish reason and delta."""

    reason: str
    words: int | None = 3
    delta: dict | None = field(default_factory=dict)


class Limit:
    """A response that the provider ends at the token limit."""


@dataclass
class Hang:
    """After three words, or before a response that isn't streamed: call `then`, and wait for a hang-up."""

    then: Any


@dataclass
class Request:
    name: str
    # Its whole body as JSON, the names of the offered tools, and the results of the tools in this turn.
    text: str
    tools: list[str]
    results: list[str]


class Provider(ThreadingHTTPServer):
    """`scripts` has each model's rounds: a text, a list of (tool, arguments), or a function of the request.

    After its script, a model says `ANSWER`.
    """

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.scripts = {}
        self.requests = []
        self.faults = {}
        # A request that contains one of these texts gets its fault, every time.
        self.refused = {}
        self.hung_up = threading.Event()
        self.numbers = itertools.count(1)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def fail(self, name, *faults):
        """The next requests with this name get these faults."""
        self.faults[name] = list(faults)

    @property
    def names(self):
        return [request.name for request in self.requests]


class _Handler(BaseHTTPRequestHandler):
    server: Provider

    def log_message(self, *_):
        pass

    def do_POST(self):
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        body = json.loads(text)
        path = self.path.partition("?")[0].rpartition("/")[2]
        api = {"completions": _Chat, "responses": _Responses, "messages": _Messages}[path]
        number, results = _position(api.history(body))
        tools = [it.get("function", it).get("name") for it in body.get("tools") or ()]
        request = Request(f"{body['model']} {number}", text, tools, results)
        self.server.requests.append(request)
        script = self.server.scripts.get(body["model"], ())
        answer = script[number] if number < len(script) else ANSWER
        answer = answer(request) if callable(answer) else answer
        faults = self.server.faults.get(request.name)
        fault = faults.pop(0) if faults else None
        fault = next((it for content, it in self.server.refused.items() if content in text), fault)
        response = api(body["model"], next(self.server.numbers), answer)
        response.is_at_limit = isinstance(fault, Limit)
        with contextlib.suppress(ConnectionError):
            if isinstance(fault, Refuse):
                self.begin(fault.status, "application/json", fault.headers)
                self.wfile.write(json.dumps(api.error(fault)).encode())
            elif body.get("stream"):
                self.stream(response, fault)
            elif isinstance(fault, Hang):
                self.hang(fault)
            else:
                whole = response.whole()
                if isinstance(fault, Finish):
                    whole["choices"][0]["finish_reason"] = fault.reason
                self.begin(200, "application/json")
                self.wfile.write(json.dumps(whole).encode())

    def stream(self, response, fault):
        self.begin(200, "text/event-stream")
        self.send_events(response.opening())
        count = 3 if isinstance(fault, Hang) else getattr(fault, "words", None)
        self.send_events(map(response.delta, response.words[:count]))
        if isinstance(fault, Hang):
            self.hang(fault)
        elif isinstance(fault, Finish):
            self.send_events([response.chunk(fault.delta, fault.reason), "[DONE]"])
        elif fault is None or response.is_at_limit:
            self.send_events(response.closing())

    def hang(self, fault):
        fault.then()
        if select.select([self.connection], [], [], WAIT_S)[0]:
            self.server.hung_up.set()

    def begin(self, status, content_type, headers=None):
        self.send_response_only(status)
        for header in {"Content-Type": content_type, **(headers or {})}.items():
            self.send_header(*header)
        self.end_headers()

    def send_events(self, events):
        for event in events:
            name = f"event: {event['type']}\n" if "type" in event else ""
            self.wfile.write(f"{name}data: {event if event == '[DONE]' else json.dumps(event)}\n\n".encode())


def _position(history):
    """The round and the tool results of the current turn. `history` has pairs of a kind and a content."""
    number, results, previous = 0, [], ""
    for kind, content in history:
        if kind == "user":
            number, results = 0, []
        elif kind == "result":
            number += previous != "result"
            results.append(content if isinstance(content, str) else json.dumps(content))
        previous = kind
    return number, results


class _Response:
    is_at_limit = False

    def __init__(self, model, number, answer):
        self.model, self.number = model, number
        self.text = answer if isinstance(answer, str) else ""
        *first, last = self.text.split(" ")
        self.words = [*(f"{word} " for word in first), last] if self.text else []
        # Like a real model, it gives each call a new id.
        calls = enumerate(() if self.text else answer)
        self.calls = [(f"call_{number}_{index}", name, arguments) for index, (name, arguments) in calls]

    @staticmethod
    def error(fault):
        return {"error": {"message": fault.message, "type": "error", "param": None, "code": fault.code}}


class _Chat(_Response):
    @staticmethod
    def history(body):
        return [
            ("result" if it["role"] == "tool" else it["role"], it.get("content")) for it in body["messages"]
        ]

    def wrap(self, kind, choices, *, has_usage=False):
        usage = {"prompt_tokens": INPUT_TOKENS, "completion_tokens": OUTPUT_TOKENS}
        usage = {"usage": usage | {"total_tokens": INPUT_TOKENS + OUTPUT_TOKENS}} if has_usage else {}
        head = {"id": f"chatcmpl-{self.number}", "object": kind, "created": 1, "model": self.model}
        return head | {"choices": choices} | usage

    def chunk(self, delta, reason=None):
        return self.wrap("chat.completion.chunk", [{"index": 0, "delta": delta, "finish_reason": reason}])

    def tool_calls(self):
        calls = [
            {
                "index": index,
                "id": key,
                "type": "function",
                "function": {"name": name, "arguments": json.dumps(it)},
            }
            for index, (key, name, it) in enumerate(self.calls)
        ]
        return {"tool_calls": calls} if calls else {}

    def reason(self):
        return "length" if self.is_at_limit else "tool_calls" if self.calls else "stop"

    def whole(self):
        message = {"role": "assistant", "content": self.text or None} | self.tool_calls()
        choice = {"index": 0, "message": message, "finish_reason": self.reason()}
        return self.wrap("chat.completion", [choice], has_usage=True)

    def opening(self):
        yield self.chunk({"role": "assistant"})

    def delta(self, word):
        return self.chunk({"content": word})

    def closing(self):
        if self.calls:
            yield self.chunk(self.tool_calls())
        yield self.chunk({}, self.reason())
        yield self.wrap("chat.completion.chunk", [], has_usage=True)
        yield "[DONE]"


class _Responses(_Response):
    @staticmethod
    def history(body):
        items = [{"role": "user"}] if isinstance(body["input"], str) else body["input"]
        return [
            ("result" if it.get("type") == "function_call_output" else it.get("role"), it.get("output"))
            for it in items
        ]

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.sequence = itertools.count()
        self.place = {"item_id": f"msg_{self.number}", "output_index": 0, "content_index": 0}
        self.part = {"type": "output_text", "text": self.text, "annotations": []}
        message = {"type": "message", "id": f"msg_{self.number}", "role": "assistant", "content": [self.part]}
        calls = [
            {
                "type": "function_call",
                "id": f"fc_{key}",
                "call_id": key,
                "name": name,
                "arguments": json.dumps(it),
            }
            for key, name, it in self.calls
        ]
        self.output = [it | {"status": "completed"} for it in calls or [message]]

    def event(self, kind, **fields):
        return {"type": f"response.{kind}", "sequence_number": next(self.sequence), **fields}

    def whole(self):
        usage = {
            "input_tokens": INPUT_TOKENS,
            "output_tokens": OUTPUT_TOKENS,
            "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
            "input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0},
            "output_tokens_details": {"reasoning_tokens": 0},
        }
        head = {"id": f"resp_{self.number}", "object": "response", "created_at": 1, "model": self.model}
        settings = {"parallel_tool_calls": True, "tool_choice": "auto", "tools": []}
        limit = {"status": "incomplete", "incomplete_details": {"reason": "max_output_tokens"}}
        end = limit if self.is_at_limit else {"status": "completed"}
        return head | settings | end | {"output": self.output, "usage": usage}

    def opening(self):
        yield self.event(
            "created", response=self.whole() | {"status": "in_progress", "output": [], "usage": None}
        )
        if self.text:
            item = self.output[0] | {"status": "in_progress", "content": []}
            yield self.event("output_item.added", output_index=0, item=item)
            yield self.event("content_part.added", **self.place, part=self.part | {"text": ""})

    def delta(self, word):
        return self.event("output_text.delta", **self.place, delta=word, logprobs=[])

    def closing(self):
        for index, item in enumerate(self.output):
            if self.text:
                yield self.event("output_text.done", **self.place, text=self.text, logprobs=[])
                yield self.event("content_part.done", **self.place, part=self.part)
            else:
                place, arguments = {"output_index": index, "item_id": item["id"]}, item["arguments"]
                yield self.event("output_item.added", output_index=index, item=item | {"arguments": ""})
                yield self.event("function_call_arguments.delta", **place, delta=arguments)
                yield self.event(
                    "function_call_arguments.done", **place, name=item["name"], arguments=arguments
                )
            yield self.event("output_item.done", output_index=index, item=item)
        yield self.event(self.whole()["status"], response=self.whole())


class _Messages(_Response):
    @staticmethod
    def history(body):
        for message in body["messages"]:
            for block in [{}] if isinstance(message["content"], str) else message["content"]:
                yield (
                    "result" if block.get("type") == "tool_result" else message["role"],
                    block.get("content"),
                )

    @staticmethod
    def error(fault):
        kinds = {400: "invalid_request_error", 429: "rate_limit_error", 529: "overloaded_error"}
        return {
            "type": "error",
            "error": {"type": kinds.get(fault.status, "api_error"), "message": fault.message},
        }

    def whole(self):
        calls = [{"type": "tool_use", "id": key, "name": name, "input": it} for key, name, it in self.calls]
        return {
            "id": f"msg_{self.number}",
            "type": "message",
            "role": "assistant",
            "model": self.model,
            "content": calls or [{"type": "text", "text": self.text}],
            "stop_reason": "max_tokens" if self.is_at_limit else "tool_use" if calls else "end_turn",
            "stop_sequence": None,
            "usage": {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS},
        }

    def opening(self):
        start = {
            "content": [],
            "stop_reason": None,
            "usage": {"input_tokens": INPUT_TOKENS, "output_tokens": 0},
        }
        yield {"type": "message_start", "message": self.whole() | start}
        if self.text:
            yield {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}

    def delta(self, word):
        return {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": word}}

    def closing(self):
        whole = self.whole()
        for index, block in enumerate(whole["content"]):
            if self.calls:
                yield {"type": "content_block_start", "index": index, "content_block": block | {"input": {}}}
                delta = {"type": "input_json_delta", "partial_json": json.dumps(block["input"])}
                yield {"type": "content_block_delta", "index": index, "delta": delta}
            yield {"type": "content_block_stop", "index": index}
        end = {"stop_reason": whole["stop_reason"], "stop_sequence": None}
        yield {"type": "message_delta", "delta": end, "usage": whole["usage"]}
        yield {"type": "message_stop"}
