"""Relative times in commands follow the cluster's clock, not that of the machine that runs the command."""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from tests.support.clock import Clock
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes


@pytest.mark.parametrize("skew_s", [-3600, 3600])
def test_relative_times_ignore_the_callers_clock(tmp_path, skew_s):
    clock = Clock(tmp_path)
    clock.advance(skew_s)
    with local_cluster(adapter="tests.console.tools") as cluster, cluster.connect() as client:

        def run(*words):
            command = [os.environ["SNAKEPIT_BIN"], *words, "-o", "json", "--endpoints", cluster.endpoints[0]]
            done = subprocess.run(
                command, env=os.environ | clock.environment, capture_output=True, check=True
            )
            return done.stdout.decode()

        shop = client.create_session("shop")
        shop["api_key"] = "hunter2"
        shop["api_key"] = "removed"
        shop.submit("confirm", job_name="later", text="?")
        run("session", "fork", "shop", "--at", "0s", "--as", "copy")
        assert client.session("copy")["api_key"] == "removed"
        assert "removed" in run("log", "state", "--at", "0s", "--session", "shop")
        assert "hunter2" in run("log", "replay", "--since", "10m")
        assert "hunter2" not in run("log", "replay", "--until", "10m")
        assert [job["name"] for job in json.loads(run("job", "ls", "--since", "10m"))] == ["later"]
        assert not json.loads(run("job", "ls", "--until", "10m"))
