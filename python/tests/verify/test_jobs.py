"""A real node and the verifier agree on the events of jobs."""

from __future__ import annotations

import json
from pathlib import Path

import snakepit
from snakepit._proto import events_v1_pb2 as pb
from tests.cluster.test_exports import is_valid, snakepit_log
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until
from tests.verify import job_tools


@needs_nodes
def test_exports_with_each_event_of_jobs_verify(tmp_path: Path) -> None:
    with (
        local_cluster(adapter=job_tools, workers=1) as cluster,
        snakepit.connect(cluster.endpoints) as client,
    ):
        session = client.create_session("s")
        later = session.submit("fail_once", delay_s=3600, data=b"")
        job = session.submit("fail_once", job_name="é", retries=1, retry_delay_s=0.05, data=b"\x00\xff")
        assert job.result(WAIT_S) == 2
        assert later.cancel()
        stopped = session.submit("until_asked")
        wait_until(lambda: stopped.status().state == "running")
        stopped.stop()
        wait_until(lambda: stopped.status().has_ended)
        asking = session.submit("ask_and_delegate")
        wait_until(lambda: asking.status().questions)
        asking.answer(asking.status().questions[0].id, b"\x00\xff")
        assert asking.result(WAIT_S) == 2
        client.pause_jobs()

        key = snakepit_log(cluster, "checkpoint")["key"]
        for form in ("jsonl", "cloudevents", "parquet"):
            file = tmp_path / form
            snakepit_log(cluster, "export", "--out", str(file), "--form", form)
            assert snakepit_log(cluster, "verify", str(file), "--key", key)["verified"]
            assert form == "parquet" or is_valid(cluster, file)

    lines = [json.loads(line) for line in (tmp_path / "jsonl").read_text(encoding="utf-8").splitlines()]
    kinds = {name for name in pb.DESCRIPTOR.message_types_by_name if name.startswith("Job")}
    assert kinds - {line["event"] for line in lines} == {"JobOptions", "JobRules", "JobsStoppedAnswer"}
    options = [line["change"]["options"] for line in lines if line["event"] == "JobSubmitted"]
    given = {"idempotent": None, "retries": 1, "retry_delay_ms": 50, "timeout_ms": None}
    assert options == [None, given, None, None, given]
