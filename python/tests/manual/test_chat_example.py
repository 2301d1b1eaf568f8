"""Runs the chat in `examples/chat` in Chromium, with a model server that the test scripts."""

from __future__ import annotations

import contextlib
import json
import os
import queue
import select
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect

from snakepit import LocalCluster, connect
from snakepit._local import _ports
from tests.console.conftest import browser  # noqa: F401
from tests.manual.examples import ROOT, Block, examples_of, read
from tests.manual.test_models import downloading
from tests.mcp.clients.packages import LOCKS
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

FOLDER = ROOT / "python/examples/chat"
GUIDE = "python/examples/chat/README.md"
_, _, BACKEND, _ = read(GUIDE, "Run it")
[DEPLOY] = read(GUIDE, "Deploy it")


class Request(BaseHTTPRequestHandler):
    """A request for a completion. It stays open until the test has answered it."""

    def do_POST(self) -> None:
        assert (self.path, self.headers["Authorization"]) == ("/v1/chat/completions", "Bearer sk-example")
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.messages = [each["content"] for each in body["messages"]]
        self.begun, self.ended = False, threading.Event()
        self.server.requests.put(self)
        self.ended.wait(2 * WAIT_S)

    def say(self, text: str, finish_reason: str | None = None) -> None:
        if not self.begun:
            self.begun = True
            self.send_response_only(200)
            self.end_headers()
        chunk = {"choices": [{"delta": {"content": text}, "finish_reason": finish_reason}]}
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())

    def finish_with(self, text: str) -> None:
        self.say(text, "stop")
        self.ended.set()

    def fail(self, status: int, text: str = "", retry_after_s: int = 0) -> None:
        head = f"HTTP/1.0 {status} Error\r\nRetry-After: {retry_after_s}"
        self.wfile.write(f"{head}\r\n\r\n{text}".encode())
        self.ended.set()

    def is_abandoned(self) -> bool:
        return bool(select.select([self.connection], [], [], WAIT_S)[0])


class Model(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.requests: queue.Queue[Request] = queue.Queue()

    def asked(self, *messages: str) -> Request:
        """The next request, which must have these messages."""
        request = self.requests.get(timeout=WAIT_S)
        assert request.messages == list(messages)
        return request


@pytest.fixture(scope="module")
def model() -> Iterator[Model]:
    with Model() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def copy_project(folder: Path, model: Model) -> Path:
    project = shutil.copytree(FOLDER, folder / "chat", ignore=shutil.ignore_patterns(".snakepit", ".venv"))
    settings = (project / ".env.example").read_text()
    address = f"http://127.0.0.1:{model.server_port}"
    (project / ".env").write_text(settings.replace("https://api.openai.com", address))
    return project


def shell(home: Path, endpoints: list[str]) -> dict[str, str]:
    variables = {**os.environ, **downloading(), "HOME": str(home), "SNAKEPIT_ENDPOINTS": ",".join(endpoints)}
    return variables | {"PATH": f"{Path(os.environ['SNAKEPIT_BIN']).parent}{os.pathsep}{variables['PATH']}"}


@contextlib.contextmanager
def running(command: str, project: Path, environment: dict[str, str], **options) -> Iterator[Path]:
    """Run a command as in a terminal, and yield the file with its output."""
    log = project.with_name("output")
    with log.open("w") as output:
        options |= {"cwd": project, "env": environment, "stdout": output, "stderr": output}
        with subprocess.Popen(["bash", "-c", f"exec {command}"], **options) as process:
            try:
                yield log
            finally:
                process.send_signal(signal.SIGINT)
    assert "Traceback" not in log.read_text()


@pytest.fixture(scope="module")
def deployed(tmp_path_factory: pytest.TempPathFactory, model: Model) -> Iterator[tuple[LocalCluster, str]]:
    """Three nodes that run the project, and the address of its backend."""
    home = tmp_path_factory.mktemp("home")
    project = copy_project(home, model)
    pins = [line for line in (LOCKS / "dev.txt").read_text().splitlines() if not line.startswith("#")]
    with (project / "pyproject.toml").open("a") as manifest:
        manifest.write(f"\n[tool.uv]\nconstraint-dependencies = {json.dumps(pins)}\n")
    settings = downloading() | {"HOME": str(home), "SNAKEPIT_JOBS__NODE_TIMEOUT_MS": "5000"}
    with (
        local_cluster(3, environment=settings, shutdown_timeout_s=1) as cluster,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        environment = shell(home, cluster.endpoints)
        subprocess.run(["bash", "-ec", DEPLOY.text], cwd=project, env=environment, check=True)
        command = f"{BACKEND.text.strip()} --fd {listener.fileno()}"
        with running(command, project, environment, pass_fds=[listener.fileno()]):
            yield cluster, f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def page(browser: Browser, deployed: tuple[LocalCluster, str], model: Model) -> Iterator[Page]:  # noqa: F811
    """A new chat on a phone. Its script must not fail, or send a request to anyone but the backend."""
    _, address = deployed
    context = browser.new_context(viewport={"width": 360, "height": 640})
    context.set_default_timeout(1000 * WAIT_S)
    problems = []
    context.on("weberror", lambda error: problems.append(error.error))
    context.on("request", lambda request: request.url.startswith(address) or problems.append(request.url))
    page = context.new_page()
    page.goto(address)
    yield page
    context.close()
    assert not problems
    assert model.requests.empty()


def send(page: Page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    with page.expect_response(lambda response: response.request.method == "PUT"):
        page.keyboard.press("Enter")


def shows(page: Page, *bubbles: str, states: tuple[str, ...] = ()) -> None:
    expect(page.get_by_role("status")).to_contain_text(list(states))
    expect(page.get_by_role("status")).to_have_count(len(states))
    expect(page.locator("main p:visible")).to_have_text(list(bubbles))


@examples_of(GUIDE, "Run it", count=3)
def test_dev_serves_the_project(tmp_path: Path, model: Model, examples: list[Block]) -> None:
    # The tests have the packages of the first block, and `deployed` runs the backend.
    _, dev, _ = examples
    with contextlib.ExitStack() as stack:
        base = _ports.reserve_base(1, stack)
        endpoints = [f"127.0.0.1:{base}"]
        command = f"{dev.text.strip()} --base-port {base}"
        log = stack.enter_context(running(command, copy_project(tmp_path, model), shell(tmp_path, endpoints)))
        wait_until(lambda: "serving chat" in log.read_text())
        job = stack.enter_context(connect(endpoints)).create_session("chat").submit("answer", text="Hi")
        model.asked("Hi").finish_with("Hello")
        assert job.result(timeout_s=WAIT_S) == "Hello"


def test_two_tabs_and_reloads_show_the_same_turns(page: Page, model: Model) -> None:
    markup = "<img src=x onerror=fail()>" + "w" * 80
    send(page, "One")
    first = model.asked("One")
    first.say(markup)
    shows(page, "One", markup, states=("Answering",))
    other = page.context.new_page()
    other.goto(page.url)
    send(other, markup)
    page.reload()
    first.say(" and")
    for tab in (page, other):
        shows(tab, "One", f"{markup} and", markup, states=("Answering", "Queued: waits"))
    first.finish_with(" so on")
    model.asked("One", f"{markup} and so on", markup).finish_with("Two")
    for tab in (page, other):
        shows(tab, "One", f"{markup} and so on", markup, "Two")
    assert page.locator("main").evaluate("main => main.scrollWidth") <= 360


def test_stop_keeps_what_was_written(page: Page, model: Model) -> None:
    send(page, "One")
    request = model.asked("One")
    request.say("Once upon")
    send(page, "Never mind")
    page.get_by_role("button", name="Cancel").click()
    shows(page, "One", "Once upon", states=("Answering",))
    page.get_by_role("button", name="Stop").click()
    assert request.is_abandoned()
    shows(page, "One", "Once upon")

    send(page, "Two")
    request = model.asked("One", "Once upon", "Two")
    page.get_by_role("button", name="Stop").click()
    assert request.is_abandoned()
    send(page, "Three")
    model.asked("One", "Once upon", "Two", "Three").finish_with("Yes")
    page.reload()
    shows(page, "One", "Once upon", "Two", "", "Three", "Yes")
    expect(page.locator(".stopped")).to_have_text(["Once upon", ""])


def test_only_temporary_errors_are_retried(page: Page, model: Model) -> None:
    send(page, "One")
    model.asked("One").fail(401, "<b>wrong key</b>")
    shows(page, "One", states=("Failed",))
    page.reload()
    shows(page, "One", states=("401: <b>wrong key</b>",))
    page.get_by_role("button", name="Retry").click()
    model.asked("One").fail(429, '{"error": {"code": "insufficient_quota"}}')
    shows(page, "One", states=("insufficient_quota",))

    page.get_by_role("button", name="Retry").click()
    model.asked("One").fail(503)
    request = model.asked("One")
    request.say("Half")
    shows(page, "One", "Half", states=("Answering",))
    request.ended.set()
    # This is more often than the tool has retries.
    for _ in range(4):
        model.asked("One").fail(429)
    request = model.asked("One")
    request.say("Whole")
    shows(page, "One", "Whole", states=("Answering",))
    request.finish_with("")

    send(page, "Two")
    model.asked("One", "Whole", "Two").fail(400)
    send(page, "Three")
    model.asked("One", "Whole", "Three").fail(429, retry_after_s=3600)
    page.reload()
    shows(page, "One", "Whole", "Two", "Three", states=("Failed", "Queued: will ask"))
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        result = Axe().run(page)
        assert result.violations_count == 0, result.generate_report()


def test_a_send_whose_response_is_lost_asks_once(page: Page, model: Model) -> None:
    page.route("**/turns/*", lambda route: (route.fetch(), route.abort()), times=1)
    page.get_by_label("Message").fill("One")
    page.keyboard.press("Enter")
    expect(page.get_by_label("Message")).to_have_value("One")
    expect(page.get_by_role("alert")).to_contain_text("try again")
    send(page, "One")
    model.asked("One").finish_with("Once")
    shows(page, "One", "Once")


@examples_of(GUIDE, "Deploy it")
def test_a_turn_outlives_its_node(
    page: Page, model: Model, deployed: tuple[LocalCluster, str], examples: list[Block]
) -> None:
    assert examples == [DEPLOY]
    cluster, _ = deployed
    send(page, "One")
    model.asked("One").say("First try")
    send(page, "Two")
    shows(page, "One", "First try", "Two", states=("Answering", "Queued"))
    with cluster.connect() as client:
        [job] = client.session(f"chat-{page.url.rpartition('/')[2]}").jobs(state="running")
    cluster.kill(job.node_id)
    request = model.asked("One")
    request.say("Second")
    shows(page, "One", "Second", "Two", states=("Answering", "Queued"))
    request.finish_with(" try")
    model.asked("One", "Second try", "Two").finish_with("Done")
    shows(page, "One", "Second try", "Two", "Done")
