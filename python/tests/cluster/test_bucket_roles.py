"""Roles and virtual-hosted addressing, against a mock of S3, STS and the container endpoint on loopback."""

from __future__ import annotations

import contextlib
import json
import os
import ssl
import subprocess
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from cryptography import x509

from tests.support.authority import LOCALHOST, Authority
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes
TOKEN, ROLE = "token-of-the-pod", "arn:aws:iam::123456789012:role/archive"


class Mock:
    """Serves a folder as the bucket `acme`. Each session token expires after two requests."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.lock = folder, threading.Lock()
        self.issued, self.uses = 0, 0
        self.hosts: set[str] = set()
        self.http = self.https = ""

    def respond(self, request: BaseHTTPRequestHandler) -> tuple[int, dict[str, str], bytes]:
        url = urlsplit(request.path)
        query = dict(parse_qsl(url.query))
        if url.path == "/sts":
            return self.issue((query["WebIdentityToken"], query["RoleArn"]) == (TOKEN, ROLE), is_xml=True)
        if url.path == "/pod":
            return self.issue(request.headers["Authorization"] == TOKEN, is_xml=False)
        self.uses += 1
        if request.headers["x-amz-security-token"] != f"session-{self.issued}" or self.uses > 2:
            return 400, {}, b"<Error><Code>ExpiredToken</Code></Error>"
        host = request.headers["Host"].partition(":")[0]
        self.hosts.add(host)
        name = url.path.removeprefix("/" if host.startswith("acme.") else "/acme").removeprefix("/")
        if not name:
            files = "".join(
                f"<Contents><Key>{file.name}</Key><Size>{file.stat().st_size}</Size>"
                "<LastModified>2026-12-22T02:00:07Z</LastModified></Contents>"
                for file in self.folder.iterdir()
            )
            return 200, {}, f"<ListBucketResult>{files}</ListBucketResult>".encode()
        first, last = map(int, request.headers["Range"].removeprefix("bytes=").split("-"))
        content = (self.folder / name).read_bytes()
        return 206, {"Content-Range": f"bytes {first}-{last}/{len(content)}"}, content[first : last + 1]

    def issue(self, is_allowed: bool, *, is_xml: bool) -> tuple[int, dict[str, str], bytes]:
        if not is_allowed:
            return 403, {}, b"<Error><Code>AccessDenied</Code></Error>"
        self.issued, self.uses = self.issued + 1, 0
        fields = {
            "AccessKeyId": "id",
            "SecretAccessKey": "secret",
            "SessionToken" if is_xml else "Token": f"session-{self.issued}",
            "Expiration": (datetime.now(UTC) + timedelta(hours=1)).isoformat(),
        }
        if not is_xml:
            return 200, {}, json.dumps(fields).encode()
        text = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        for tag in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
            text = f"<{tag}>{text}</{tag}>"
        return 200, {}, text.encode()


@pytest.fixture(scope="module")
def mock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mock]:
    folder = tmp_path_factory.mktemp("roles")
    mock = Mock(folder / "backup")
    with local_cluster() as cluster, cluster.connect() as client:
        client.create_session("s")["x"] = 1
        command = [os.environ["SNAKEPIT_BIN"], "backup", str(mock.folder)]
        subprocess.run([*command, "--endpoints", cluster.endpoints[0]], check=True, capture_output=True)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with mock.lock:
                status, headers, body = mock.respond(self)
            self.send_response(status)
            for name, value in (headers | {"Content-Length": str(len(body))}).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self) -> None:
            self.do_GET()

    authority = Authority()
    (folder / "ca.pem").write_bytes(authority.certificate())
    (folder / "server.pem").write_bytes(b"".join(authority.certify(x509.IPAddress(LOCALHOST))))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem")
    with contextlib.ExitStack() as stack:
        plain, secure = (stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) for _ in "12")
        secure.socket = context.wrap_socket(secure.socket, server_side=True)
        for server in (plain, secure):
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            stack.callback(server.shutdown)
        mock.http = f"http://127.0.0.1:{plain.server_port}"
        mock.https = f"https://127.0.0.1:{secure.server_port}"
        yield mock


def restore(mock: Mock, folder: Path, query: str, token: str = TOKEN, **variables: str) -> tuple[int, str]:
    """Restore from the mock. The environment is complete, so no other server can be configured."""
    (folder / "token").write_text(token)
    environment = {
        "SNAKEPIT_NODE__ID": "1",
        "SNAKEPIT_NODE__CLUSTER_ID": "copy",
        "SNAKEPIT_NODE__DATA_DIR": str(folder / "data"),
        "SSL_CERT_FILE": str(mock.folder.parent / "ca.pem"),
        "AWS_ENDPOINT_URL_STS": f"{mock.https}/sts",
        "AWS_ROLE_ARN": ROLE,
        "AWS_WEB_IDENTITY_TOKEN_FILE": str(folder / "token"),
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{mock.http}/pod",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(folder / "token"),
    }
    command = [os.environ["SNAKEPIT_BIN"], "restore", f"s3://acme?allow_http=true&{query}", "--copy"]
    done = subprocess.run(command, env=environment | variables, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("switch", ["SNAKEPIT_S3_WEB_IDENTITY", "SNAKEPIT_S3_CONTAINER_CREDENTIALS"])
def test_a_restore_uses_a_role_after_the_opt_in(mock: Mock, tmp_path: Path, switch: str) -> None:
    query, issued = f"endpoint={mock.http}", mock.issued
    code, output = restore(mock, tmp_path, query)
    assert (code, mock.issued) == (2, issued), output
    assert "no credentials" in output

    code, output = restore(mock, tmp_path, query, "hunter2", **{switch: "true"})
    assert code == 1, output
    assert "the role's credentials are unavailable" in output
    assert "hunter2" not in output

    code, output = restore(mock, tmp_path, query, **{switch: "true"})
    assert code == 0, output
    assert "1 sessions" in output
    assert mock.issued > issued + 1, "no token has expired"


def test_virtual_hosted_requests_name_the_bucket_in_the_host(mock: Mock, tmp_path: Path) -> None:
    query = f"endpoint={mock.http.replace('127.0.0.1', 'localhost')}&virtual_hosted=true"
    # The mock is also the proxy, so the name is never resolved.
    code, output = restore(
        mock, tmp_path, query, SNAKEPIT_S3_CONTAINER_CREDENTIALS="true", http_proxy=mock.http
    )
    assert code == 0, output
    assert "acme.localhost" in mock.hosts
