"""Runs `examples/workflow_agent` in Chromium on three nodes, and checks every frame of its page."""

from __future__ import annotations

import contextlib
import itertools
import re
import runpy
import shutil
import socket
import uuid
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect

from snakepit import connect
from snakepit._local import _ports
from tests.console.conftest import browser  # noqa: F401
from tests.manual.examples import ROOT, Block, examples_of, read
from tests.manual.test_chat_example import running, shell
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

FOLDER = ROOT / "python/examples/workflow_agent"
GUIDE = "python/examples/workflow_agent/README.md"
_, _, BACKEND = read(GUIDE, "Run it")
STORY = runpy.run_path(str(FOLDER / "scripted_model.py"))["STORY"]
ARRANGE, PAYING, PAID = "Let me arrange that refund.", "I am paying it back.", "The money is on its way."
REJECTED, ACCEPTED = "I guarantee that it arrives tomorrow.", "Parcels usually arrive within three days."
MARKUP = "<img src=x onerror=fail()> &amp;"
ABOUT, STOPPED, FAILED = f"About your refund: {PAID}", "Stopped.", "That failed. Please ask again."
ANSWERS = [
    STORY,
    ARRANGE,
    PAYING,
    PAID,
    REJECTED,
    ACCEPTED,
    MARKUP,
    f"{ABOUT} {REJECTED}",
    f"{ABOUT} {ACCEPTED}",
]
ASKED = ["Refund A17", ARRANGE, "The assistant calls refund"]
REFUNDED = [PAYING, "The clerk calls pay", PAID]
# Added to the model. After a word, it waits while the file `hold-WORD` exists. `break-WORD` fails it once.
FAULTS = """
from pathlib import Path
from pydantic_ai import ModelHTTPError

async def faulty(messages, agent):
    if "markup" in str(messages[-1].parts[-1].content):
        yield MARKUP
        return
    if "Please fail" in str(messages[-1].parts[-1].content):
        raise ModelHTTPError(400, "scripted")
    async for word in stream(messages, agent):
        yield word
        name = re.sub(r"\\W", "", str(word))[:20]
        while Path(FAULTS, f"hold-{name}").exists():
            await asyncio.sleep(0.02)
        if Path(FAULTS, f"break-{name}").exists():
            Path(FAULTS, f"break-{name}").unlink()
            raise ConnectionError

model = FunctionModel(stream_function=faulty)
"""
# Reports the agents' text after every change of the page, which is more often than it is painted.
RECORD_FRAMES = """
const answers = (parent) => [...document.querySelectorAll(`${parent} :is(.assistant, .clerk)`)];
const texts = (parent) => answers(parent).map((it) => it.textContent).filter(Boolean);
new MutationObserver(() => noteFrame(texts("#saved"), texts("#drafts")))
  .observe(document, { childList: true, subtree: true });
"""


def copy_project(folder: Path) -> Path:
    project = shutil.copytree(FOLDER, folder / "agent", ignore=shutil.ignore_patterns(".snakepit", ".venv"))
    with (project / "scripted_model.py").open("a") as model:
        model.write(f"\nFAULTS, MARKUP = {str(folder)!r}, {MARKUP!r}\n{FAULTS}")
    return project


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    """Three nodes that run the project, and its backend."""
    home = tmp_path_factory.mktemp("home")
    project = copy_project(home)
    settings = {"SNAKEPIT_JOBS__NODE_TIMEOUT_MS": "5000"}
    with (
        local_cluster(3, project=project, workers=1, environment=settings, shutdown_timeout_s=1) as cluster,
        cluster.connect(timeout_s=WAIT_S) as client,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        command = f"{BACKEND.text.strip()} --fd {listener.fileno()}"
        with running(command, project, shell(home, cluster.endpoints), pass_fds=[listener.fileno()]):
            address = f"http://127.0.0.1:{listener.getsockname()[1]}"
            yield SimpleNamespace(cluster=cluster, client=client, address=address, faults=home)


@pytest.fixture
def tabs(browser: Browser, site: SimpleNamespace, request) -> Iterator[tuple[Page, Page]]:  # noqa: F811
    """Two tabs of a new chat, whose frames must have each word once.

    The second is never reloaded. The parameter says how often it may lose a draft, because of a fault.
    """
    context = browser.new_context(viewport={"width": 360, "height": 640})
    context.set_default_timeout(1000 * WAIT_S)
    problems, frames = [], []
    context.on("weberror", lambda error: problems.append(error.error))
    context.expose_binding("noteFrame", lambda source, *frame: frames.append((source["page"], *frame)))
    context.add_init_script(RECORD_FRAMES)
    page, other = context.new_page(), context.new_page()
    page.goto(site.address)
    other.goto(page.url)
    yield page, other
    session = session_of(site, page)
    context.close()
    final = [part["text"] for part in session["chat"] if is_answer(part)]
    assert not problems
    for _, saved, drafts in frames:
        # The agents take turns, so a second draft would be a failed try beside its successor.
        assert len(drafts) <= 1
        assert saved == final[: len(saved)]
        following = final[len(saved) :][:1]
        assert all(any(text.startswith(draft) for text in following) for draft in drafts), (saved, drafts)
    steady = [(len(saved), drafts) for tab, saved, drafts in frames if tab is other]
    assert [count for count, _ in steady] == sorted(count for count, _ in steady)
    shown = [(count, len("".join(drafts))) for count, drafts in steady]
    assert sum(after < before for before, after in itertools.pairwise(shown)) in getattr(
        request, "param", [0]
    )
    assert steady[-1] == (len(final), [])
    assert all(any(whole.startswith(text) for whole in ANSWERS) for text in final)


def is_answer(part: dict) -> bool:
    return bool(part["text"]) and part["data"]["by"] != "user"


def session_of(site: SimpleNamespace, page: Page):
    return site.client.session(f"chat-{page.url.rpartition('/')[2]}")


def send(page: Page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    with page.expect_response(lambda response: response.request.method == "PUT") as sent:
        page.keyboard.press("Enter")
    assert sent.value.ok, sent.value.text()


def shows(tabs: tuple[Page, ...], *bubbles: str, is_idle: bool = False) -> None:
    for tab in tabs:
        expect(tab.locator("main p:visible")).to_have_text(list(bubbles))
        expect(tab.get_by_role("button", name="Stop")).to_be_visible(visible=not is_idle)


@contextlib.contextmanager
def holding(site: SimpleNamespace, word: str) -> Iterator[None]:
    (site.faults / f"hold-{word}").touch()
    try:
        yield
    finally:
        (site.faults / f"hold-{word}").unlink()


@examples_of(GUIDE, "Run it")
def test_dev_serves_the_project(tmp_path: Path, examples: list[Block]) -> None:
    # The tests have the packages of the first block, and `site` runs the backend.
    _, dev, _ = examples
    with contextlib.ExitStack() as stack:
        base = _ports.reserve_base(1, stack)
        endpoints = [f"127.0.0.1:{base}"]
        command = f"{dev.text.strip()} --base-port {base}"
        log = stack.enter_context(running(command, copy_project(tmp_path), shell(tmp_path, endpoints)))
        wait_until(lambda: "serving workflow-agent" in log.read_text())
        client = stack.enter_context(connect(endpoints))
        session = client.create_session("chat")
        client.call("send", session, message_id="1", text="Hi")
        wait_until(lambda: "history" in session)
        assert session["chat"][-1]["text"].startswith("I follow a script")
    assert "hint:" not in log.read_text()


@pytest.mark.parametrize("tabs", [[1]], indirect=True)
def test_reloads_a_broken_stream_an_approval_and_a_follow_up(tabs, site) -> None:
    page, _ = tabs
    with holding(site, "arrange"):
        (site.faults / "break-arrange").touch()
        send(page, "Refund A17")
        shows(tabs, "Refund A17", "Let me arrange")
        page.reload()
        shows(tabs, "Refund A17", "Let me arrange")
    shows(tabs, *ASKED)
    page.reload()
    send(page, "When will it arrive?")
    shows(tabs, *ASKED, "When will it arrive?")
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        result = Axe().run(page)
        assert result.violations_count == 0, result.generate_report()
    page.get_by_role("button", name="Approve").dblclick()
    whole = [*ASKED, "When will it arrive?", *REFUNDED, f"{ABOUT} {ACCEPTED}"]
    shows(tabs, *whole, is_idle=True)
    expect(page.get_by_role("alert")).to_have_text("")
    page.reload()
    shows(tabs, *whole, is_idle=True)
    session = session_of(site, page)
    assert f"{ABOUT} {REJECTED}" in [part["text"] for part in session["chat"]]
    assert (len(session["payments"]), len(session["history"])) == (1, 1)


def test_stop_keeps_the_text_so_far_and_closes_a_question(tabs, site) -> None:
    page, _ = tabs
    bubbles = ["A story", "On day 1, the parcel"]
    with holding(site, "parcel"):
        send(page, "A story")
        shows(tabs, *bubbles)
        page.get_by_role("button", name="Stop").click()
        shows(tabs, *bubbles, STOPPED, is_idle=True)
    expect(page.locator(".interrupted")).to_have_text(bubbles[-1])
    send(page, "Refund A17")
    expect(page.get_by_role("button", name="Approve")).to_be_visible()
    page.get_by_role("button", name="Stop").click()
    bubbles += [STOPPED, *ASKED, STOPPED]
    shows(tabs, *bubbles, is_idle=True)
    expect(page.get_by_role("button", name="Approve")).to_have_count(0)
    send(page, "Show markup")
    shows(tabs, *bubbles, "Show markup", MARKUP, is_idle=True)
    assert "payments" not in session_of(site, page)


def test_each_end_is_marked_once_and_in_its_place(tabs, site) -> None:
    page, _ = tabs
    send(page, "Please fail")
    shows(tabs, "Please fail", FAILED, is_idle=True)
    send(page, "Refund A17")
    with holding(site, "paying"):
        page.get_by_role("button", name="Approve").click()
        bubbles = ["Please fail", FAILED, *ASKED, "I am paying"]
        shows(tabs, *bubbles)
        send(page, "When?")
        page.get_by_role("button", name="Stop").click()
        bubbles = [*bubbles[:-1], "When?", "I am paying", STOPPED]
        shows(tabs, *bubbles, is_idle=True)
    page.reload()
    shows(tabs, *bubbles, is_idle=True)
    assert "payments" not in session_of(site, page)


def test_a_cancelled_turn_is_marked_too(tabs, site) -> None:
    page, _ = tabs
    send(page, "Refund A17")
    expect(page.get_by_role("button", name="Approve")).to_be_visible()
    [job] = session_of(site, page).jobs(tool="converse")
    session_of(site, page).job(job.name).cancel()
    shows(tabs, *ASKED, STOPPED, is_idle=True)


def test_two_messages_during_an_answer_get_two_answers(tabs, site) -> None:
    page, _ = tabs
    with holding(site, "parcel"):
        send(page, "A story")
        shows(tabs, "A story", "On day 1, the parcel")
        send(page, "Refund B22")
        send(page, "When will it arrive?")
    page.get_by_role("button", name="Approve").click()
    questions = ["A story", "Refund B22", "When will it arrive?"]
    shows(tabs, *questions, STORY, *ASKED[1:], *REFUNDED, f"{ABOUT} {ACCEPTED}", is_idle=True)


def test_the_page_reconnects_after_silence_and_after_error_statuses(tabs, site) -> None:
    page, _ = tabs
    statuses = [502, 503]
    page.clock.install()
    page.reload()
    send(page, "Refund A17")
    shows(tabs, *ASKED)
    # The last status repeats, as from a proxy whose backend is down.
    page.route("**/events", lambda it: it.fulfill(status=statuses.pop() if statuses[1:] else statuses[0]))
    for _ in range(2):
        with page.expect_response("**/events"):
            page.clock.fast_forward(46_000)
    with page.expect_response("**/answers/*"):
        page.get_by_role("button", name="Approve").click()
    shows(tabs[1:], *ASKED, *REFUNDED, ABOUT, is_idle=True)
    expect(page.get_by_role("alert")).to_have_text("Connection lost. Reconnecting…")
    page.unroute("**/events")
    shows(tabs, *ASKED, *REFUNDED, ABOUT, is_idle=True)
    expect(page.get_by_role("alert")).to_have_text("")


def test_ctrl_c_ends_the_backend_while_a_tab_is_open(site, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, httpx.Client(timeout=WAIT_S) as http:
        command, environment = (
            f"{BACKEND.text.strip()} --fd {listener.fileno()}",
            shell(tmp_path, site.cluster.endpoints),
        )
        address = f"http://127.0.0.1:{listener.getsockname()[1]}/chats/{uuid.uuid4()}/events"
        # The end of this block sends SIGINT, and waits for the process.
        with running(command, copy_project(tmp_path), environment, pass_fds=[listener.fileno()]):
            events = http.send(http.build_request("GET", address), stream=True)
            assert (events.status_code, events.headers["x-accel-buffering"]) == (200, "no")


def test_a_transcript_of_5_mib_loads(tabs, site) -> None:
    page, _ = tabs
    session = site.client.create_session(session_of(site, page).id)
    for batch in range(10):
        messages = [
            {"id": f"{batch}.{it}", "text": "word " * 820, "data": {"by": "user"}} for it in range(128)
        ]
        session.extend("chat", messages)
    page.reload()
    send(page, "When?")
    for tab in tabs:
        expect(tab.locator("#saved p").last).to_have_text(ACCEPTED)
        expect(tab.locator("#saved .user")).to_have_count(1281)
        assert tab.locator("#saved").evaluate("saved => saved.textContent.length") > 5 << 20


# The watch may have been on that node too.
@pytest.mark.parametrize("tabs", [[1, 2]], indirect=True)
def test_an_answer_outlives_its_node(tabs, site) -> None:
    page, _ = tabs
    with holding(site, "3"):
        send(page, "A story")
        shows(tabs, "A story", re.search(r".*? day 3,", STORY)[0])
        [job] = session_of(site, page).jobs(state="running")
        site.cluster.kill(job.node_id)
        wait_until(lambda: session_of(site, page).job(job.name).status().attempt > job.attempt)
    shows(tabs, "A story", STORY, is_idle=True)
