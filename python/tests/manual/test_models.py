"""Runs the guide "Serve a model" with the real model, and with packages from the index."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import sysconfig
import venv
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

from tests.manual.documents import MODELS, Page
from tests.manual.examples import ROOT, Block, examples_of
from tests.mcp.clients.packages import LOCKS
from tests.support.podman import CACHE
from tests.support.real_nodes import local_cluster, needs_nodes


def downloading() -> dict[str, str]:
    """Variables that give uv the index of pip, and keep the model for later runs."""
    script = ['. "$0"; use_pip_settings; env --null', str(ROOT / "scripts/lib.sh")]
    lines = subprocess.check_output(["bash", "-c", *script], text=True).split("\0")
    variables = dict(line.split("=", 1) for line in lines if line.startswith(("UV_", "SSL_", "HF_HUB_")))
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return variables | {"HF_HOME": str(CACHE / "huggingface"), "PATH": path}


@needs_nodes
@examples_of(MODELS, language="toml")
def test_serve_a_model(tmp_path: Path, examples: list[Block]) -> None:
    if sys.version_info >= (3, 15):
        pytest.skip("onnxruntime has no wheels for this Python")
    [manifest] = examples
    project, own = tmp_path / "project", tmp_path / "venv"
    project.mkdir()
    pins = [line for line in (LOCKS / "models.txt").read_text().splitlines() if not line.startswith("#")]
    pinned = f"{manifest.text}\n[tool.uv]\nconstraint-dependencies = {json.dumps(pins)}\n"
    (project / "pyproject.toml").write_text(pinned)
    # The reader's environment has Snakepit, and gets the guide's packages.
    venv.create(own, symlinks=True)
    [packages] = own.glob("lib/*/site-packages")
    (packages / "tests.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})")
    (own / "bin/snakepit").symlink_to(os.environ["SNAKEPIT_BIN"])

    variables = downloading()
    with local_cluster(environment=variables) as cluster, cluster.connect() as client:
        reader = {**os.environ, **variables} | {
            "PATH": f"{own}/bin{os.pathsep}{variables['PATH']}",
            "VIRTUAL_ENV": str(own),
            "SNAKEPIT_ENDPOINTS": cluster.endpoints[0],
        }
        with contextlib.closing(Page(ROOT / MODELS, project, reader, own / "bin/python")) as page:
            output = page.run()
        assert "float32 (384,)" in output
        similar, unrelated = map(float, output.splitlines()[-2:])
        assert similar > 0.6 > 0.2 > unrelated

        with ThreadPoolExecutor(4) as threads:
            vectors = list(threads.map(lambda n: client.call("embed", text="word " * n).value, [1, 1000] * 4))
        assert np.linalg.norm(vectors, axis=1) == pytest.approx(1, abs=1e-4)
        assert np.array(vectors[2:]) == pytest.approx(np.array(vectors[:-2]), abs=1e-5)
        [log] = cluster.dir.glob("*/log")
        assert log.read_text().count("loaded Xenova/") == 1
