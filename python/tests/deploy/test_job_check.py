"""What a deploy reports about open jobs, and when they stop it."""

from __future__ import annotations

import os
import socket
import subprocess
import sysconfig
from collections.abc import Iterable, Iterator
from pathlib import Path

import pydantic
import pytest

from snakepit import Client
from snakepit.worker._check._renamed_fields import defaulted_fields
from tests.deploy.open_jobs import SECRET, effects, is_blocked, project, sealed, wait_until_suspended
from tests.deploy.projects import Deployer, fails, succeeds
from tests.deploy.test_deploy import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

SHOP = """
@step
def charge(card: str) -> None:
    effect("charge")

@workflow
def fulfil(session: Session, card: str) -> None:
    charge(card)
    session.wait_for("go", timeout_s=3600)
"""


@pytest.fixture
def deployer(tmp_path: Path) -> Deployer:
    return Deployer(tmp_path)


@pytest.fixture
def client(deployer: Deployer) -> Iterator[Client]:
    with running(deployer, 1) as cluster, cluster.connect() as client:
        yield client


def test_only_newly_broken_jobs_stop_a_deploy(deployer: Deployer, client: Client) -> None:
    first = deployer.deploy(project(SHOP))
    sessions = [client.create_session(name) for name in "ab"]
    jobs = [session.submit("fulfil", card=SECRET) for session in sessions]
    wait_until_suspended(jobs)

    renamed = project(SHOP.replace("charge(", "bill("))
    printed = fails(deployer.begin(renamed))
    assert f"2 jobs of fulfil would block, such as {jobs[0].id}: release {first} recorded" in printed
    assert "changed(" in printed
    assert "--force" in printed
    assert f"app runs release {first}" in printed
    assert deployer.ask("release", "ls")[0]["reason"].startswith("stopped, because the release would break")
    unprotected = deployer.start("deploy", str(deployer.write(renamed)), "--set", "protect_jobs=false")
    assert ("pass --force" in unprotected.communicate()[1], unprotected.returncode) == (True, 2)

    forced = succeeds(deployer.begin(renamed, "--strict", "--force", "--set", "protect_jobs=true"))
    assert effects(forced) == {"fulfil": ("block", 2)}
    sessions[0]["go"] = True
    wait_until(lambda: is_blocked(jobs[0]))
    assert effects(succeeds(deployer.begin(renamed))) == {"fulfil": ("already_broken", 2)}

    wait_until_suspended([client.create_session("c").submit("fulfil", card=SECRET)])
    assert effects(deployer.ask("release", "rollback", first)) == {"fulfil": ("block", 1)}
    jobs[0].result()
    assert (deployer.folder / "holds/effects").read_text().split() == ["charge"] * 3


def test_a_lost_step_stops_a_deploy(deployer: Deployer, client: Client) -> None:
    lost = SHOP.replace("@step", "")
    first = deployer.deploy(project(lost))
    deployer.deploy(project(SHOP))
    wait_until_suspended([client.create_session("a").submit("fulfil", card=SECRET)])

    printed = fails(deployer.begin(project(lost)))
    assert "warning: 1 job of fulfil could not be checked" in printed
    assert "checked 0 of 1 open job" in printed
    assert deployer.ask("release", "ls")[0]["reason"].startswith("stopped, because the release may break")

    assert succeeds(deployer.begin(project(lost), "--strict", "--force"))["job_findings"][0]["unverified"]
    deployer.ask("release", "rollback")
    assert deployer.ask("release", "rollback", first)["job_findings"][0]["unverified"]
    # Now the current release attempts the effect too, so the sample is merely incomplete.
    assert succeeds(deployer.begin(project(lost)))["job_coverage"] == {"checked": 0, "total": 1}
    assert (deployer.folder / "holds/effects").read_text() == "charge\n"


def test_a_check_that_cannot_run_stops_a_deploy(deployer: Deployer, client: Client) -> None:
    deployer.deploy(project(SHOP + "assert not (FOLDER / 'migrated').exists()"))
    wait_until_suspended([client.create_session("a").submit("fulfil", card=SECRET)])
    assert "No module named" in fails(deployer.begin(project("import missing")))
    fails_once = "if not (FOLDER / 'migrated').exists(): (FOLDER / 'migrated').touch(); os._exit(1)"
    printed = fails(deployer.begin(project(SHOP + fails_once)))
    assert "the worker for the check did not start" in printed
    assert "stopped, because the release may break" in printed

    renamed = SHOP.replace("charge(", "bill(")
    printed = fails(deployer.begin(project(renamed)))
    assert "warning: 1 job of fulfil would block" in printed
    assert "the current release could not be started" in printed
    succeeds(deployer.begin(project(renamed), "--strict", "--force"))


@pytest.mark.parametrize("broken", [range(38, 40), range(2), [20]], ids=["newest", "oldest", "rare path"])
def test_a_small_sample_finds_the_broken_jobs(
    deployer: Deployer, client: Client, broken: Iterable[int]
) -> None:
    code = """
@step
def charge(cents: int): pass
@workflow
def fulfil(order: int):
    charge(40)
    if order == 20:
        charge(1)
    sleep(3600)
"""
    # The seventh replay crashes, and no further worker starts. This saves waiting for the check's minute.
    budget = f"""
(FOLDER / "started").touch(exist_ok=False)
replays = []
def price(order):
    replays.append(order)
    if len(replays) > 6:
        os._exit(1)
    return 50 if order in {broken} else 40
"""
    deployer.deploy(project(code))
    session = client.create_session("shop")
    wait_until_suspended([session.submit("fulfil", job_name=f"{it:02}", order=it) for it in range(40)])
    printed = fails(deployer.begin(project(code.replace("40", "price(order)") + budget)))
    assert "stopped, because the release would break" in printed
    assert "checked 6 of 40 open jobs" in printed


def test_the_last_line_gives_the_coverage(deployer: Deployer, client: Client) -> None:
    deployer.deploy(project(SHOP))
    wait_until_suspended([client.create_session("a").submit("fulfil", card=SECRET)])
    folder = deployer.write(project(SHOP))
    command = [os.environ["SNAKEPIT_BIN"], "deploy", str(folder), "--endpoints", *deployer.endpoints]
    environment = os.environ | deployer.node_environment
    printed = subprocess.check_output(command, env=environment, stderr=subprocess.STDOUT, text=True)
    assert printed.endswith("on 1 node; checked 1 of 1 open job\n")


def test_each_kind_of_job(deployer: Deployer, client: Client) -> None:
    plain = "@tool\ndef NAME(card: str): effect('ran')"
    stored = """
@step
def NAME_step(card, fee=1): pass
@durable
def NAME(session: Session, card: str):
    NAME_step(card)
    session.wait_for("go", timeout_s=3600)"""
    flow = "@workflow\ndef NAME(session: Session, card: str):\n    sleep(3600)"
    rounds = """
@workflow
def NAME(session: Session, card: str = "", page: int = 0):
    if not page:
        return current_job().restart(page=1)
    session["page"] = page
    sleep(3600)"""
    cases = {
        "retyped": (plain, "str", "int", "fail"),
        "required": (plain, "str", "str, fee: int", "fail"),
        "widened": (plain, "str", "str | int, fee: int = 0", None),
        "removed": (plain, "@tool", "", "wait"),
        "step_default": (stored, "fee=1", "fee=2", "repeat"),
        "step_lost": (stored, ", fee=1", "", "repeat"),
        "step_renamed": (stored, "_step", "_other", "repeat"),
        "step_optional": (stored, "fee=1", "fee=1, gift=False", "not_checked"),
        "step_inline": (stored.replace("    NAME_step", "    step(len)"), "", "", "not_checked"),
        "promoted": (stored, "@durable", "@workflow", "block"),
        "demoted": (flow, "@workflow", "@durable", "block"),
        "flow_retyped": (flow, "str", "int", "block"),
        "cleans_up": (flow, "sleep(3600)", "try: session['a'] = 1\n    finally: effect('ran')", "block"),
        "longer": (flow, "3600", "7200", "retime"),
        "jitter": (flow, "3600", "random.uniform(3600, 999999)", None),
        "restarted": (rounds, 'card: str = "", ', "", None),
    }
    before = after = ""
    for name, (code, old, new, _) in cases.items():
        before += code.replace("NAME", name) + "\n"
        after += code.replace(old, new).replace("NAME", name) + "\n"
    deployer.deploy(project(before))
    session = sealed(client, "ann")
    wait_until_suspended(
        session.submit(name, card=SECRET, delay_s=3600 if code == plain else 0)
        for name, (code, *_) in cases.items()
    )
    wait_until(lambda: "page" in session)
    sealed(client, "bob").submit("retyped", card=SECRET, delay_s=3600)
    client.erase_subject("bob")
    session.submit("retyped", card=SECRET, pool="another")

    result = succeeds(deployer.begin(project(after), "--force"))
    assert effects(result) == {name: (effect, 1) for name, (*_, effect) in cases.items() if effect}
    assert str(result).count("argument card doesn't fit") == 2
    assert SECRET not in str(result)
    assert not (deployer.folder / "holds/effects").exists()
    assert "longer" not in effects(succeeds(deployer.begin(project(after))))


def test_a_replay_stops_before_an_effect(deployer: Deployer, client: Client) -> None:
    lines = {
        "writes": ("effect('written')", "writes a file"),
        "swallows": ("with contextlib.suppress(BaseException): effect('written')", "writes a file"),
        "threads": ("futures.ThreadPoolExecutor().submit(effect, 'written').result()", "writes a file"),
        "connects": ("socket.create_connection(LISTENER.getsockname())", "uses a socket"),
        "sends": ("STREAM.send(b'x')", "uses a socket"),
        "counts": ("OPEN.connect(ADDRESS); OPEN.send(b'x'); OPEN.sendto(b'x', ADDRESS)", ""),
        "resolves": ("socket.getaddrinfo(*ADDRESS)", ""),
        "traces": ("TRACING.get_tracer('shop').start_span('order').end()", ""),
        "reports": ("futures.wait([futures.ThreadPoolExecutor().submit(STREAM.send, b'x')])", ""),
        "temp_file": (
            "with tempfile.NamedTemporaryFile() as it, tempfile.TemporaryFile(): it.write(b'x')",
            "",
        ),
        "temp_dir": ("with tempfile.TemporaryDirectory() as it: pathlib.Path(it, 'x').touch()", ""),
        "temp_fd": ("os.fdopen(tempfile.mkstemp('.log')[0], 'w').write(card)", ""),
        "publishes": ("os.rename(tempfile.mkstemp()[1], FOLDER / 'effects')", "writes a file"),
        "spools": ("tempfile.mkstemp(dir=FOLDER)", "writes a file"),
        "spawns": ("os.system('true')", "a process"),
        "calls": ("notify()", "calls a tool"),
        "inserts": ("DB.execute('create table t(x)')", "uses a database"),
        "prints": ("print(card, file=LOG, flush=True)", ""),
        "background": ("WAKE.set(); THREAD.join()", ""),
        "delegates": ("POOL.submit(effect, 'written').result()", "another thread"),
        "harmless": ("import wave; os.write(2, card.encode() + b'\\n'); logging.error(card)", ""),
    }
    flow = (
        "@workflow\nasync def {}(session: AsyncSession, card: str):\n    {}\n    await asyncio.sleep(3600)\n"
    )
    deployer.deploy(project("".join(flow.format(name, "") for name in lines)))
    session = sealed(client, "ann")
    wait_until_suspended([session.submit(name, card=SECRET) for name in lines])

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        code = f"""
import sys
sys.path.append({sysconfig.get_path("purelib")!r})
import contextlib, logging, sqlite3, tempfile, threading
from opentelemetry.sdk.trace import TracerProvider, export
from concurrent import futures
logging.root.addHandler(logging.FileHandler(FOLDER / "app.log"))
DB = sqlite3.connect(":memory:")
LOG = open(FOLDER / "own.log", "a")
WAKE = threading.Event()
THREAD = threading.Thread(target=lambda: WAKE.wait() and effect("beat"), daemon=True)
THREAD.start()
POOL = futures.ThreadPoolExecutor(1)
POOL.submit(int).result()
ADDRESS = {server.getsockname()}
OPEN = socket.socket(type=socket.SOCK_DGRAM)
OPEN.connect(ADDRESS)
LISTENER = socket.create_server(("127.0.0.1", 0))
STREAM = socket.create_connection(LISTENER.getsockname())
tempfile.tempdir = str(FOLDER.parent)
TRACING = TracerProvider()
TRACING.add_span_processor(export.SimpleSpanProcessor(export.ConsoleSpanExporter(out=STREAM.makefile("w"))))
@tool
def notify(): os._exit(1)
"""
        code += "".join(flow.format(name, line) for name, (line, _) in lines.items())
        result = succeeds(deployer.begin(project(code), "--strict", "--force"))
        with pytest.raises(BlockingIOError):
            server.recv(1, socket.MSG_DONTWAIT)
    assert effects(result) == {name: ("not_checked", 1) for name, (_, cause) in lines.items() if cause}
    for finding in result["job_findings"]:
        assert lines[finding["tool"]][1] in finding["cause"]
    assert not (deployer.folder / "holds/effects").exists()
    assert not [file for file in deployer.folder.rglob("*.log") if SECRET.encode() in file.read_bytes()]


def test_running_and_blocked_jobs_without_a_journal(deployer: Deployer, client: Client) -> None:
    code = """
@step
def charge(): pass
@durable
def slow(session: Session):
    charge()
    session["paid"] = True
    while (FOLDER / "1").exists():
        time.sleep(0.02)
@workflow
def stuck():
    return iter([])
"""
    deployer.deploy(project(code))
    hold = deployer.hold(1)
    session = client.create_session("s")
    session.submit("slow")
    stuck = session.submit("stuck")
    wait_until(lambda: "paid" in session and is_blocked(stuck))
    printed = fails(deployer.begin(project("import missing")))
    result = succeeds(deployer.begin(project(code.replace("charge", "bill")), "--force"))
    hold.unlink()
    assert printed.count("could not be checked") == 1
    assert effects(result) == {"slow": ("repeat", 1), "stuck": ("not_checked", 1)}


def test_a_renamed_field_with_a_default_is_named() -> None:
    order = pydantic.create_model("Order", id=(int, ...), amount=(int, 0))
    cases = [({"id": 1, "cents": 5}, ["Order.amount"]), ({"id": 1}, []), ({"id": 1, "amount": 5, "x": 1}, [])]
    for given, expected in cases:
        assert list(defaulted_fields({"orders": [given]}, {"orders": [order(**given)]})) == expected
