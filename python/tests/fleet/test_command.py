"""`snakepit-worker --project`, as a container platform and its operator see it."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable

import pytest

from snakepit import errors
from tests.fleet.site import TOOLS, Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, Gate, still_running, wait_until

pytestmark = needs_nodes


def probe(port: int, path: str) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}{path}", timeout=WAIT_S) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code
    except OSError:
        return 0


def test_a_project_keeps_its_settings(site: Site) -> None:
    site.add_fleet()
    project = site.project(settings='slots = 4\nenv.GREETING = "hello"\nqueue_max = 7\nprotect_jobs = true')
    workers = [site.start(project, site.on_node(node)) for node in (1, 2)]
    [name] = {site.connect("ann", node).call("describe").value["name"] for node in (1, 2)}
    assert site.client.call("describe").value == {"name": name}
    assert name.startswith("hello ")
    assert "the key is ***" in workers[0].log.splitlines()
    assert "protect_jobs does not apply" in workers[0].log

    [command] = re.findall("run: snakepit (.*)", workers[0].log)
    site.command(*shlex.split(command))
    workers.append(site.start(project))
    assert "differ" not in workers[-1].log

    listed = site.ask("worker", "ls")
    [code] = {it["code"] for it in listed}
    assert len(listed) == 3
    assert re.search(rf"shop +cluster .* 3 .* served by shop, code {code}", site.command("pool", "ls"))
    assert site.client.call("fork").value == -signal.SIGTERM
    child = site.client.call("keep_pool").value
    for worker in workers:
        worker.stop()
    assert not still_running([child])


def test_a_mistake_ends_the_command_with_its_cause(site: Site) -> None:
    site.add_fleet()
    site.add_user("eve", "--role", "worker")
    site.command("pool", "add", "own", "--adapter", "app", "--size", "0")
    wrong_token = re.sub("(sp_shop_)....", r"\1AAAA", site.string("shop"))
    good = site.project()
    cases = [
        (good, wrong_token, "token"),
        (good, site.string("ann"), "worker"),
        (good, site.string("eve"), "only user shop may serve pool shop, but this worker is user eve"),
        (good, site.cluster.endpoints[0], "token"),
        (site.project(name="other"), "", "snakepit pool add other --set served_by=shop"),
        (site.project(name="own"), "", "the nodes run the workers of pool own"),
        (site.project("import missing_package"), "", "No module named 'missing_package'"),
        (site.project(settings="slots = 0"), "", "slots in [tool.snakepit] is 0"),
        (site.folder / "nowhere", "", "does not exist"),
    ]
    workers = [site.start(project, string, wait=False) for project, string, _ in cases]
    for worker, (*_, cause) in zip(workers, cases, strict=True):
        assert worker.exit_code() == 2, worker.log
        last = worker.log.splitlines()[-1]
        assert (cause in last, last.count("; hint: ")) == (True, 1), last


def test_probes_follow_the_start_but_not_the_cluster(
    site: Site, gate: Gate, reserve_port: Callable[[], int]
) -> None:
    site.add_fleet()
    port, slow = (
        reserve_port(),
        f"import os, time\nwhile not os.path.exists({gate.path!r}): time.sleep(0.02)\n",
    )
    options = ("--health-port", f"127.0.0.1:{port}")
    project = site.project(slow + TOOLS)
    loading = site.start(project, "", *options, wait=False)
    wait_until(lambda: probe(port, "/livez") == 200)
    assert probe(port, "/readyz") == 503
    loading.stop()

    gate.open()
    unreachable = site.start(
        project, site.string("shop", [f"127.0.0.1:{reserve_port()}"]), *options, wait=False
    )
    wait_until(lambda: "will keep trying" in unreachable.log)
    assert (probe(port, "/livez"), probe(port, "/readyz")) == (200, 503)
    unreachable.stop()

    worker = site.start(project, "", *options)
    wait_until(lambda: probe(port, "/readyz") == 200)
    site.command("pool", "rm", "shop")
    assert worker.exit_code() == 2
    assert "there is no pool shop" in worker.log


@pytest.mark.parametrize("settings", ["slots = 1", "slots = 4", 'slots = 4\nconcurrency = "asyncio"'])
def test_running_work_gets_the_drain_time(site: Site, gate: Gate, settings: str) -> None:
    site.add_fleet()
    project = site.project(settings=settings)
    worker = site.start(project)
    site.wait_for_tool("hold")
    job = site.client.submit("hold", name="a", gate=gate.path)
    wait_until(lambda: site.effects("begin"))
    worker.signal(signal.SIGTERM)
    wait_until(lambda: site.ask("worker", "ls")[0]["state"] == "draining")
    waiting = site.client.submit("work", name="b")
    gate.open()
    assert (job.result(WAIT_S), worker.exit_code()) == (worker.pid, 0)
    assert site.start(project).pid == waiting.result(WAIT_S)
    assert waiting.status().attempt == 1


def test_the_drain_time_is_limited(site: Site, gate: Gate) -> None:
    site.add_fleet("drain_timeout_ms=300")
    worker = site.start(site.project())
    site.wait_for_tool("keep_pool")
    child = site.client.call("keep_pool").value
    job = site.client.submit("hold", name="a", gate=gate.path)
    wait_until(lambda: site.effects("begin"))
    worker.signal(signal.SIGTERM)
    assert (worker.exit_code(), still_running([child])) == (1, [])
    with pytest.raises(errors.SnakepitError, match="disconnected"):
        job.result(WAIT_S)


def test_nodes_refuse_settings_and_releases_for_a_fleet(
    site: Site, capfd: pytest.CaptureFixture[str]
) -> None:
    site.add_fleet()
    for command, cause in [
        (("pool", "resize", "shop", "2"), "can't set size"),
        (("pool", "set", "shop", "adapter=app"), "can't set adapter"),
        (("deploy", str(site.project())), "so it has no releases"),
    ]:
        with pytest.raises(subprocess.CalledProcessError):
            site.command(*command)
        assert cause in capfd.readouterr().err
