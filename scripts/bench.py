"""Compare Snakepit with Postgres, Restate, etcd, Redis, Ray and Celery: on one machine, one system at a time.

``scripts/bench`` installs what this needs and runs it. docs/benchmarks.md explains the measurements.
"""

from __future__ import annotations

import sys

from bench_lib.main import main

if __name__ == "__main__":
    sys.exit(main((__doc__ or "").partition("\n\n")[0]))
