"""Tests of the alerts for Prometheus, with its program promtool."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from tests.deploy.projects import Deployer
from tests.deploy.test_deploy import running as running_cluster
from tests.deploy.test_schedules import EVERY_MINUTE, RARELY, SESSION, doctor, release
from tests.support import debian
from tests.support.clock import Clock
from tests.support.machines import ROOT
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, eventually, wait_until

DAY = 24 * 60
OVERDUE, ENDED = "snakepit_schedule_overdue_seconds", "snakepit_jobs_ended_total"
# Gets the values of each series, one for each minute, and the alerts that fire in some minutes.
Check = Callable[[Mapping[str, str], Mapping[int, list[str]]], None]


@pytest.fixture(scope="module")
def promtool(tmp_path_factory: pytest.TempPathFactory) -> str:
    return debian.program("prometheus", "usr/bin/promtool", tmp_path_factory.mktemp("promtool"))


@pytest.fixture(scope="module")
def check(tmp_path_factory: pytest.TempPathFactory, promtool: str) -> Check:
    folder = tmp_path_factory.mktemp("alerts")

    def check(series: Mapping[str, str], firing: Mapping[int, list[str]]) -> None:
        checks = [
            {
                "expr": 'count by (alertname, job, instance, severity) (ALERTS{alertstate="firing"})',
                "eval_time": f"{minute}m",
                "exp_samples": [{"labels": labels, "value": 1} for labels in alerts],
            }
            for minute, alerts in firing.items()
        ]
        inputs = [{"series": name, "values": values} for name, values in series.items()]
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
        file = folder / "test.json"
        rules = Path(ROOT, "packaging/monitoring/alerts.yaml")
        file.write_text(json.dumps({"rule_files": [str(rules)], "tests": [test]}))
        result = subprocess.run(
            [promtool, "test", "rules", file], capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr

    return check


def running(job: str, minutes: int) -> dict[str, str]:
    """A healthy cluster, whose nodes all end after this time."""
    names = ("build_info", "raft_leader", "voters_spare")
    return {f'snakepit_{name}{{job="{job}",instance="{job}1"}}': f"1+0x{minutes} stale" for name in names}


def alert(name: str, severity: str = "critical", **labels: str) -> str:
    pairs = {"alertname": f"Snakepit{name}", "severity": severity, **labels}
    return "{" + ",".join(f'{label}="{value}"' for label, value in pairs.items()) + "}"


def test_one_of_two_clusters_is_down(check: Check) -> None:
    down = [alert("Unavailable", job="a")]
    check(running("a", 10) | running("b", 2 * DAY), {10: [], 13: down, DAY: down, DAY + 20: []})


def test_a_node_is_not_ready(check: Check) -> None:
    series = running("a", 30) | {'snakepit_ready{job="a",instance="a2"}': "1+0x9 0+0x9 1+0x9"}
    check(series, {11: [], 13: [alert("NodeNotReady", "warning", job="a", instance="a2")], 21: []})


def test_the_only_cluster_is_down(check: Check) -> None:
    check(running("a", 10), {10: [], 13: [alert("Unavailable", job="a")], DAY + 20: [alert("Unavailable")]})


@pytest.mark.parametrize("kinds", [["keys"], ["segments"], ["keys", "segments"]])
def test_data_is_missing_or_lost(check: Check, kinds: list[str]) -> None:
    series = running("a", 100)
    for kind in kinds:
        series[f'snakepit_missing_{kind}{{job="a",instance="a1"}}'] = "0+0x9 2+0x59 0+0x20"
        series[f'snakepit_lost_{kind}{{job="a",instance="a1"}}'] = "0+0x49 1+0x19 0+0x20"
    missing = alert("DataMissing", "warning", job="a", instance="a1")
    lost = alert("DataLost", job="a", instance="a1")
    check(series, {39: [], 41: [missing], 54: [missing], 56: [missing, lost], 71: []})


@pytest.mark.parametrize(
    ("running_jobs", "ended", "is_stuck"),
    [("0+0x30", "5+0x30", True), ("1+0x30", "5+0x30", False), ("0+0x30", "5+9x30", False)],
)
def test_jobs_are_stuck_only_if_none_runs(
    check: Check, running_jobs: str, ended: str, is_stuck: bool
) -> None:
    labels = 'job="a",instance="a1",tool="train"'
    series = running("a", 30) | {
        f'snakepit_jobs{{{labels},state="ready"}}': "3+0x19 0+0x10",
        f'snakepit_jobs{{{labels},state="running"}}': running_jobs,
        f'snakepit_jobs_ended_total{{{labels},outcome="succeeded"}}': ended,
    }
    check(series, {9: [], 12: [alert("JobsStuck", "warning", job="a")] if is_stuck else [], 22: []})


@pytest.mark.parametrize(
    ("name", "metric", "good", "bad"),
    [
        ("ToolsFail", "call_total", 'pool="p",result="ok"', 'pool="p",result="raised"'),
        ("JobsFail", "jobs_ended_total", 'tool="t",outcome="succeeded"', 'tool="t",outcome="failed"'),
    ],
)
@pytest.mark.parametrize("failures_per_minute", [1, 50])
def test_only_frequent_failures_fire(
    check: Check, name: str, metric: str, good: str, bad: str, failures_per_minute: int
) -> None:
    series = running("a", 50) | {
        f'snakepit_{metric}{{job="a",instance="a1",{good}}}': "0+100x50",
        f'snakepit_{metric}{{job="a",instance="a1",{bad}}}': (
            f"0+{failures_per_minute}x20 {20 * failures_per_minute}+0x29"
        ),
    }
    check(series, {3: [], 15: [alert(name, "warning", job="a")] if failures_per_minute > 1 else [], 40: []})


def test_a_limit_is_near(check: Check) -> None:
    labels = 'job="a",instance="a1"'
    series = running("a", 40) | {
        f"snakepit_limit_warn_ratio{{{labels}}}": "0.8+0x40",
        f'snakepit_limit_used_ratio{{{labels},limit="sessions"}}': "0.79+0x9 0.8+0x19 0.5+0x10",
        f'snakepit_limit_used_ratio{{{labels},limit="users"}}': "0.1+0x40",
    }
    check(series, {9: [], 16: [alert("LimitNear", "warning", job="a")], 31: []})


@pytest.mark.parametrize(
    ("free_gib", "reserve_gib", "is_full"), [(5, 1, False), (3, 0, True), (30, 10, True)]
)
def test_the_disk_alert_comes_before_the_reserve(
    check: Check, free_gib: int, reserve_gib: int, is_full: bool
) -> None:
    series = running("a", 10) | {
        'snakepit_disk_free_bytes{job="a",instance="a1"}': f"{free_gib << 30}+0x10",
        'snakepit_disk_reserve_bytes{job="a",instance="a1"}': f"{reserve_gib << 30}+0x10",
    }
    check(series, {6: [alert("DiskNearlyFull", job="a", instance="a1")] if is_full else []})


def test_the_queries_of_the_dashboard_are_valid(promtool: str, tmp_path: Path) -> None:
    panels = json.loads((ROOT / "packaging/monitoring/dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    assert rules
    file = tmp_path / "rules.json"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run([promtool, "check", "rules", file], check=True)


def test_late_uploads_replace_the_alert_about_nightly_backups(check: Check) -> None:
    labels = 'job="a",instance="a1"'
    series = running("a", 40) | {
        f"snakepit_backup_timestamp_seconds{{{labels}}}": "-100000+0x40",
        f"snakepit_archive_interval_seconds{{{labels}}}": "60+0x30 stale",
        f"snakepit_archive_lag_seconds{{{labels}}}": "59+0x9 60+60x9 0+0x10 stale",
    }
    late, missing = (alert(name, "warning", job="a") for name in ("UploadsLate", "BackupMissing"))
    check(series, {15: [], 18: [late], 21: [], 38: [missing]})


def test_any_node_can_vouch_for_the_key_backup_and_the_second_backup(check: Check) -> None:
    series = running("a", 20) | {
        'snakepit_key_backup_lag_seconds{job="a",instance="a1"}': "100000+60x20",
        'snakepit_key_backup_lag_seconds{job="a",instance="a2"}': "100000+60x9 0+0x10",
        'snakepit_second_backup_timestamp_seconds{job="a",instance="a1"}': "-100000+0x20",
        'snakepit_second_backup_timestamp_seconds{job="a",instance="a2"}': "-100000+0x9 600+0x10",
    }
    names = ("KeyBackupMissing", "SecondBackupMissing")
    check(series, {8: [alert(name, "warning", job="a") for name in names], 12: []})


def test_uploads_that_keep_failing_are_reported_without_a_lag(check: Check) -> None:
    labels = 'job="a",instance="a1"'
    series = running("a", 40) | {
        f"snakepit_archive_interval_seconds{{{labels}}}": "60+0x40",
        f"snakepit_archive_lag_seconds{{{labels}}}": "0+0x40",
        f"snakepit_archive_failing{{{labels}}}": "1+0x4 0+0x4 1+0x14 0+0x15",
    }
    check(series, {15: [], 22: [alert("UploadsFailing", "warning", job="a")], 27: []})


def test_an_archive_that_lacks_dropped_events_is_reported(check: Check) -> None:
    series = running("a", 40) | {
        'snakepit_dropping_failing{job="a",instance="a1"}': "1+0x4 0+0x4 1+0x14 0+0x15"
    }
    check(series, {15: [], 22: [alert("DroppingFailing", job="a", instance="a1")], 27: []})


@pytest.mark.parametrize(
    ("tool", "failed", "started", "fires"),
    [
        pytest.param("pay", "0+0x29 1+0x30", "-9999+0x60", True, id="first"),
        pytest.param("pay", "_x30 1+0x30", "-9999+0x60", True, id="before the first scrape"),
        pytest.param("pay", "1+0x60", "-9999+0x29 1790+0x30", True, id="again after a restart"),
        pytest.param("pay", "1+0x29 0+0x30", "-9999+0x29 1790+0x30", False, id="only a restart"),
        pytest.param("other", "0+0x29 1+0x30", "-9999+0x60", False, id="not scheduled"),
    ],
)
def test_one_failure_of_a_schedule_fires_among_many_successes(
    check: Check, tool: str, failed: str, started: str, fires: bool
) -> None:
    labels = 'job="a",instance="a1"'
    series = running("a", 60) | {
        f'{OVERDUE}{{{labels},pool="shop",schedule="payroll",tool="pay"}}': "0+0x60",
        f'{ENDED}{{{labels},tool="{tool}",outcome="succeeded"}}': "0+100x60",
        f'{ENDED}{{{labels},tool="{tool}",outcome="failed"}}': failed,
        f"process_start_time_seconds{{{labels}}}": started,
    }
    alerts = [alert("ScheduleFailed", "warning", job="a")] if fires else []
    check(series, {29: [], 31: alerts, 42: alerts, 47: []})


def test_an_overdue_schedule_keeps_firing_under_a_new_leader(check: Check) -> None:
    labels = 'job="a",pool="shop",schedule="payroll",tool="pay"'
    series = running("a", 40) | {
        f'{OVERDUE}{{{labels},instance="a1"}}': "0+60x19 stale",
        f'{OVERDUE}{{{labels},instance="a2"}}': "_x20 1200+60x9 0+0x10",
    }
    overdue = [alert("ScheduleOverdue", "warning", job="a")]
    check(series, {10: [], 13: overdue, 20: overdue, 31: []})


def scrape(endpoints: list[str]) -> dict[str, float]:
    """The series about schedules and finished jobs, with the labels that Prometheus would add."""
    samples = {}
    for number, endpoint in enumerate(endpoints):
        host, port = endpoint.split(":")
        with urllib.request.urlopen(f"http://{host}:{int(port) + 200}/metrics", timeout=WAIT_S) as page:
            for line in page.read().decode().splitlines():
                if line.startswith((OVERDUE, ENDED)):
                    name, _, value = line.rpartition(" ")
                    samples[name.replace("{", f'{{job="a",instance="a{number}",', 1)] = float(value)
    return samples


@needs_nodes
def test_the_series_of_a_real_cluster_fire_the_alerts_about_schedules(check: Check, tmp_path: Path) -> None:
    def values(*parts: str) -> list[float]:
        samples = scrape(deployer.endpoints)
        return [value for name, value in samples.items() if all(part in name for part in parts)]

    def scrape_once_only_stuck_is_late() -> dict[str, float]:
        """The other schedule is late too, until its run has been skipped."""
        samples = scrape(deployer.endpoints)
        late = [name for name, value in samples.items() if name.startswith(OVERDUE) and value]
        assert ['schedule="stuck"' in name for name in late] == [True]
        return samples

    deployer, failed = Deployer(tmp_path), (ENDED, 'tool="run_payroll"', 'outcome="failed"')
    (tmp_path / "holds/reject-ann").touch()
    clock = Clock(tmp_path)
    deployer.node_environment |= clock.environment
    with running_cluster(deployer, 3) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        deployer.deploy(release(payroll=("run_payroll", RARELY), stuck=("linger", RARELY)))
        wait_until(lambda: values(*failed) == [0, 0, 0] and values(OVERDUE) == [0, 0])
        before = scrape(deployer.endpoints)
        deployer.deploy(release(payroll=("run_payroll", EVERY_MINUTE), stuck=("linger", EVERY_MINUTE)))
        clock.skip_to_next_minute(cluster)
        wait_until(lambda: min(values(*failed)) > 0)
        client.session(SESSION)["payroll.paused"] = True
        clock.skip_to_next_minute(cluster)
        after = eventually(scrape_once_only_stuck_is_late)

        # Only the waiting is extrapolated: what was late stays late for 20 minutes.
        series = running("a", 40)
        for name in before | after:
            step = 60 if name.startswith(OVERDUE) and after.get(name) else 0
            first = f"{before[name]}+0x19" if name in before else "_x20"
            series[name] = f"{first} {after[name]}+{step}x20" if name in after else f"{first} stale"
        overdue, *failures = (
            alert(name, "warning", job="a") for name in ("ScheduleOverdue", "ScheduleFailed", "JobsFail")
        )
        check(series, {19: [], 21: failures[:1], 27: failures, 38: [overdue]})

        cluster.kill(leader := cluster.leader())
        cluster.start(leader)
        wait_until(lambda: sorted(map(bool, values(OVERDUE))) == [False, True])
        # A changed expression keeps the latest of the missed runs. Only a removal drops that one too.
        clock.skip_to_next_minute(cluster)
        deployer.deploy(release(stuck=("linger", "0-59 * * * *")))
        wait_until(lambda: "schedule stuck of app has dropped the run" in doctor(deployer))
        wait_until(lambda: list(map(bool, values(OVERDUE))) == [True])
        _, notes = deployer.begin(release()).communicate(timeout=2 * WAIT_S)
        assert "nothing makes up for the run" in notes
