"""A pool with `typed_results` on a real node."""

import sys
from collections.abc import Iterator
from datetime import date
from pathlib import Path

import numpy as np
import pytest

from snakepit import errors, tool
from tests.api.client import Api
from tests.support import models as m
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes
POOL = {
    "adapter": __name__,
    "size": 1,
    "typed_results": True,
    "python": sys.executable,
    "cwd": str(Path(__file__).parents[2]),
}
VECTORS = np.ones((2, 2), np.float32)


@tool
def me(photo: m.Photo, visit: m.Visit) -> tuple[m.User, m.Photo, m.Visit]:
    return m.Stored(userId=1), photo, visit


@tool
def embed(images: list[np.ndarray]) -> dict:
    return {"vectors": VECTORS, "dtypes": [image.dtype.name for image in images]}


@tool
def same_file(file: m.Upload) -> m.Upload:
    return file


@tool
def same_day(day: date) -> date:
    return day


@tool
def days(day: date) -> Iterator[date]:
    yield day


@pytest.fixture(scope="module")
def cluster():
    with local_cluster(workers=1) as cluster, cluster.connect() as client:
        client.put_pool("typed", POOL)
        wait_until(client.tools)
        yield cluster


def test_models_have_the_json_of_their_annotations(cluster):
    photo = {"raw": "/w==", "preview": "aGk=", "shutter": "PT1S", "taken": "2030-01-31T00:00:00"}
    visit = {"day": "2030-01-31", "pair": [1, 2], "level": 2}
    result = Api.of(cluster)("POST call/me", {"photo": photo, "visit": visit})["result"]
    assert result == [{"userId": 1, "name": "ann"}, photo, visit]


def test_base64_is_encoded_once_without_the_setting():
    with local_cluster() as cluster, cluster.connect() as client:
        client.put_pool("untyped", POOL | {"typed_results": False})
        wait_until(client.tools)
        api, file = Api.of(cluster), {"data": "aGk="}
        assert api("POST call/same_file", {"file": file})["result"] == file
        job = api("POST submit/same_file", {"file": file})
        assert api("GET job", **job, wait_ms=30_000)["result"] == file
        assert client.submit("same_file", file=file).result() == {"data": b"aGk="}


def test_only_python_gets_nested_arrays(cluster):
    assert Api.of(cluster)("POST call/embed", {"images": []})["result"]["vectors"] == VECTORS.tolist()
    images = [np.ones(2, np.uint8)]
    with cluster.connect() as client:
        assert repr(client.call("embed", images=images).value) == repr(
            {"vectors": VECTORS, "dtypes": ["uint8"]}
        )
        job = client.submit("embed", images=images, job_name="a")
        assert job.result() == {"vectors": VECTORS.tolist(), "dtypes": ["uint8"]}
        # This is what an earlier client sends.
        assert client.submit("embed", images=[[1, 1]], job_name="a").id == job.id


def test_rejected_arguments_have_no_effect(cluster):
    api, wrong = Api.of(cluster), {"day": "31.01.2030"}
    assert not api.problem(422, "POST call/same_day", wrong)["maybe_done"]
    with cluster.connect() as client:
        for call in (lambda: client.call("same_day", **wrong), lambda: list(client.stream("days", **wrong))):
            with pytest.raises(errors.ToolError, match="not a valid date") as raised:
                call()
            assert not raised.value.maybe_done
