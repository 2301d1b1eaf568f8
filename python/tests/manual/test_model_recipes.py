"""Runs the recipes in the guide to models on a node."""

from __future__ import annotations

import hashlib
import io
import runpy
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from snakepit import Client
from snakepit.errors import ToolError
from tests.manual.documents import MODELS
from tests.manual.examples import read
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S

RECIPES = ("# uploads.py", "# batching.py", "# tables.py", "# files.py")
ADAPTER = """
class Recipes(Scorer):
    fingerprint = staticmethod(fingerprint)
    add_scores = staticmethod(add_scores)
    score_file = staticmethod(score_file)
"""
DAYS = pd.date_range("2026-03-29", periods=2, tz="Europe/Berlin")
ROWS = pd.DataFrame({"x": [1, 2]}, DAYS, dtype="float32")


@pytest.fixture(scope="module")
def volume(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("volume")


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory, volume: Path) -> Path:
    folder = tmp_path_factory.mktemp("model-recipes")
    blocks = [block.text for block in read(MODELS) if block.text.startswith(RECIPES)]
    (folder / "recipes.py").write_text("\n".join([*blocks, ADAPTER]))
    settings = f'adapter="recipes.Recipes"\nslots=32\nenv.DATA_DIR="{volume}"'
    (folder / "pyproject.toml").write_text(f'[project]\nname="recipes"\n[tool.snakepit]\n{settings}')
    return folder


@pytest.fixture(scope="module")
def client(project: Path) -> Iterator[Client]:
    with local_cluster(project=project, workers=1) as cluster, cluster.connect() as client:
        yield client


def test_upload(client: Client) -> None:
    image = bytes(range(256))
    assert client.call("fingerprint", image=image).value == hashlib.sha256(image).hexdigest()


def test_concurrent_calls_get_their_own_scores(client: Client) -> None:
    with ThreadPoolExecutor(16) as threads:
        bad, *good = (threads.submit(client.call, "score", row=[n] * n) for n in range(40))
    assert [call.result().value for call in good] == list(range(1, 40))
    with pytest.raises(ToolError, match="ZeroDivisionError"):
        bad.result()


def test_bad_row_fails_only_its_own_call(project: Path) -> None:
    scorer = object.__new__(runpy.run_path(str(project / "recipes.py"))["Scorer"])
    bad, good = Future[float](), Future[float]()
    scorer.run([([], bad), ([1, 3], good)])
    assert (type(bad.exception(0)), good.result(0)) == (ZeroDivisionError, 2)


def test_parquet(client: Client) -> None:
    scored = pd.read_parquet(io.BytesIO(client.call("add_scores", table=ROWS.to_parquet()).value))
    pd.testing.assert_frame_equal(scored, ROWS.assign(score=ROWS["x"] * 2), check_freq=False)


def test_large_file(client: Client, volume: Path) -> None:
    rows = pd.DataFrame({"x": np.random.default_rng(1).random(600_000)})
    rows.to_parquet(volume / "march.parquet")
    assert (volume / "march.parquet").stat().st_size > 4 << 20
    name = client.submit("score_file", name="march.parquet").result(WAIT_S)
    assert pd.read_parquet(volume / name)["score"].equals(rows["x"] * 2)
    assert {path.name for path in volume.iterdir()} == {"march.parquet", name}
