"""An HTTP proxy that sends the requests about tasks to one node, and all others to another one."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.support.mcp_node import Mcp


@contextlib.contextmanager
def run(for_calls: Mcp, for_tasks: Mcp) -> Iterator[tuple[str, list[str]]]:
    """Yields its own URL, and the methods of the requests so far."""
    methods: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            method = self.headers.get("Mcp-Method", "")
            methods.append(method)
            body = self.rfile.read(int(self.headers["Content-Length"]))
            node = for_tasks if method.startswith("tasks/") else for_calls
            with contextlib.closing(node.connect()) as connection:
                connection.request("POST", "/mcp", body, dict(self.headers))
                response = connection.getresponse()
                self.send_response(response.status)
                self.send_header("Content-Type", response.headers.get_content_type())
                self.end_headers()
                self.wfile.write(response.read())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}/mcp", methods
        finally:
            server.shutdown()
