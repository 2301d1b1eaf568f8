"""Servers on loopback that refuse every request."""

import contextlib
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc

from tests.support.postgres import Postgres


class Busy(BaseHTTPRequestHandler):
    """Like real APIs, it quotes some credentials."""

    def handle(self):
        # It hangs up on a TLS handshake.
        if self.rfile.peek(1)[:1].isalpha():
            super().handle()

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        echo = f"{self.path} {self.headers.get('Authorization', '')[6:]}" if "echo" in self.path else ""
        body = json.dumps({"code": "busy", "message": echo})
        if token := self.headers["X-Amz-Security-Token"]:
            body = f"<Error><Code>ExpiredToken</Code><Token-0>{token}</Token-0></Error>"
        if is_stream := "/stream/" in self.path:
            body = f'data: {{"error": {body}}}\n\n'
        self.send_response(200 if is_stream else 503)
        self.send_header("Retry-After", "3")
        self.send_header("Set-Cookie", "id=MARK0cookie0")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


def refuse(_request, context):
    context.set_trailing_metadata([("retry-after", "3")])
    context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "busy")


@contextlib.contextmanager
def running() -> Iterator[dict[str, str]]:
    """The environment for `library_tools`."""
    with contextlib.ExitStack() as stack:
        postgres = stack.enter_context(contextlib.closing(Postgres()))
        web = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Busy))
        threading.Thread(target=web.serve_forever).start()
        stack.callback(web.shutdown)
        shop = grpc.method_handlers_generic_handler(
            "shop", {"Pay": grpc.unary_unary_rpc_method_handler(refuse)}
        )
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(1)), [shop])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        stack.callback(server.stop, None)
        yield {
            "FAILING_HTTP": f"http://127.0.0.1:{web.server_port}",
            "FAILING_GRPC": f"127.0.0.1:{port}",
            "DATABASE_FOLDER": postgres.folder,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": "/dev/null",
            "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
            "no_proxy": "127.0.0.1",
        }
