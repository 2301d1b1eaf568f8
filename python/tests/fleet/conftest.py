from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.fleet.site import Site, Start, running


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture
def site(shared_site: Site) -> Iterator[Site]:
    yield shared_site
    shared_site.reset()


@pytest.fixture(params=["fleet", "serve"])
def start(request: pytest.FixtureRequest, site: Site) -> Start:
    if request.param == "serve":
        return site.serve
    site.add_fleet()
    return site.start
