"""A node passes on the description of a table, and stores it with a result."""

from __future__ import annotations

import numpy as np
import pandas as pd
import polars as pl
from polars.testing import assert_frame_equal

from snakepit import CallOptions
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S
from tests.typed import table_tools


def test_tables_return_from_a_node_unchanged() -> None:
    days = pd.date_range("2026-03-28", periods=2, tz="Europe/Berlin")
    rows = pd.DataFrame({"x": [1.5, None], "day": days, "count": pd.array([1, None])}, ["90210", "10115"])
    with local_cluster(adapter=table_tools.__name__, workers=1) as cluster, cluster.connect() as client:
        scored = rows.assign(score=client.call(table_tools.score, rows=rows).value)
        pd.testing.assert_series_equal(scored["score"], rows["x"] * 2, check_names=False)

        session = client.create_session("tables")
        once = CallOptions(idempotency_key="once").bind(table_tools.echo)
        first, recorded = (client.call(once, session, rows=rows) for _ in range(2))
        assert recorded.recorded
        stream = client.stream(table_tools.repeat, rows=rows)
        [item] = stream
        of_job = session.submit(table_tools.echo, rows=rows).result(WAIT_S)
        for table in (first.value, recorded.value, item, stream.result, of_job):
            pd.testing.assert_frame_equal(table, rows)

        # The nanoseconds make the description larger than the room that a stored result has beyond its value.
        times = pl.Series("at", np.random.default_rng(1).integers(2**60, size=20_000), pl.Datetime("ns"))
        parts = times.to_frame(), np.zeros((0, 3), "uint8")
        frame, array = session.submit(table_tools.echo_parts, parts=parts).result(WAIT_S)
        assert_frame_equal(frame, parts[0])
        np.testing.assert_array_equal(array, parts[1], strict=True)
