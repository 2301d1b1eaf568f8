"""What a deploy reports about tools that can't be reached or can't run."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

from snakepit.errors import ToolError
from tests.deploy.open_jobs import project
from tests.deploy.projects import Deployer, fails, succeeds
from tests.deploy.test_deploy import running
from tests.support.real_nodes import needs_nodes

pytestmark = needs_nodes

SEND = "from snakepit import durable\n@durable\ndef send(n: int) -> int: return n + 1\n"


def test_tools_in_several_modules(tmp_path: Path) -> None:
    deployer = Deployer(tmp_path)
    files = project("import orders\nfrom mail import send")
    files |= {
        "mail.py": SEND,
        "billing.py": SEND.replace("1", "2"),
        "orders.py": SEND.replace("send", "ship"),
    }
    folder = deployer.write(files)
    mail, billing = (runpy.run_path(f"{folder}/{it}.py", run_name=it)["send"] for it in ("mail", "billing"))
    with running(deployer, 1) as cluster, cluster.connect() as client:
        assert succeeds(deployer.begin(files))["warnings"] == ["the adapter doesn't serve orders.ship"]
        succeeds(deployer.begin(files, "--strict"))
        for send in (mail, "send"):
            job = client.submit(send, n=1, job_name="same")
            assert job.result() == 2
        assert not deployer.ask("job", "show", job.id)["options"]["metadata"]
        with pytest.raises(ToolError, match=r"means billing\.send, but the tool send is from mail"):
            client.submit(billing, n=1).result()

        client.submit(mail, n=1, delay_s=3600)
        swapped = files | project("from billing import send")
        assert "the caller means mail.send" in fails(deployer.begin(swapped))


def test_workflows_that_take_turns_are_reported(tmp_path: Path) -> None:
    deployer = Deployer(tmp_path)
    files = project("@workflow\nasync def ask() -> int: return 1")
    with running(deployer, 1):
        for concurrency, is_reported in [("asyncio", True), ("thread", False)]:
            options = ["--set", "slots=4", "--set", f"concurrency={concurrency}"]
            succeeds(deployer.begin(files, "--strict", *options))
            warnings = succeeds(deployer.begin(files, *options))["warnings"]
            for report in (warnings, deployer.ask("doctor")):
                assert ("one workflow at a time" in str(report)) == is_reported
