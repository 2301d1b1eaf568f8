"""Sends single requests to the HTTP API."""

import contextlib
import http.client
import json
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlencode, urlsplit

from tests.support.mcp_node import snakepit
from tests.support.waiting import WAIT_S


@dataclass
class Reply:
    status: int
    headers: Any
    body: Any


@dataclass(frozen=True)
class Api:
    """`line` is a method and a route, such as `GET variable`. Keywords go into the query."""

    url: str
    headers: dict = field(default_factory=dict)
    query: dict = field(default_factory=dict)

    @classmethod
    def of(cls, cluster, node=1):
        return cls(cluster.mcp_urls[node - 1].removesuffix("/mcp"))

    def having(self, **headers):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return replace(self, headers=self.headers | named)

    def at(self, **query):
        return replace(self, query=self.query | query)

    def as_user(self, cluster, name, *options):
        line = snakepit("user", "add", name, *options, "--endpoints", cluster.endpoints[0])
        return self.having(authorization=f"Bearer {urlsplit(line.strip()).username}")

    @contextlib.contextmanager
    def open(self, line, body=None, /, **query):
        (method, route), url = line.split(), urlsplit(self.url)
        path = f"{url.path}/v1/{route}?{urlencode(self.query | query, doseq=True)}"
        with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=WAIT_S)) as connection:
            connection.request(
                method, path, json.dumps(body) if isinstance(body, dict) else body, self.headers
            )
            with connection.getresponse() as response:
                yield response

    def send(self, line, body=None, /, **query):
        with self.open(line, body, **query) as response:
            return Reply(response.status, response.headers, json.loads(response.read() or "null"))

    def __call__(self, line, body=None, /, **query):
        reply = self.send(line, body, **query)
        assert reply.status < 300, reply.body
        return reply.body

    def problem(self, status, line, body=None, /, **query):
        reply = self.send(line, body, **query)
        assert (reply.status, reply.headers["content-type"]) == (status, "application/problem+json"), (
            reply.body
        )
        assert reply.body["status"] == status
        return reply.body

    def all(self, route, /, **query):
        page = self(f"GET {route}", **query)
        token = page["next_page"]
        return page["items"] + (self.all(route, **query | {"page": token}) if token else [])

    @contextlib.contextmanager
    def follow(self, line, body=None, /, **query):
        with self.open(line, body, **query) as response:
            assert response.status == 200, response.read()
            yield _events(response)


@dataclass
class Event:
    data: Any
    event: str = "message"
    id: str | None = None


def _events(response):
    fields = {}
    for line in response:
        name, _, text = line.decode().rstrip("\n").partition(":")
        if name:
            fields[name] = json.loads(text) if name == "data" else text.strip()
        elif fields:
            yield Event(**fields)
            fields = {}
