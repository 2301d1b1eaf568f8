"""Compare Snakepit with other systems, one at a time on this machine.

``scripts/bench`` installs and builds what this needs, and runs it. benchmarks.md has the results.
"""

from __future__ import annotations

import sys
from pathlib import Path

from bench_lib import singles
from bench_lib.main import main

if __name__ == "__main__":
    # Links to this file, such as compare.py, run the benchmark of their name. They are promised commands.
    name = Path(sys.argv[0]).stem
    if name not in singles.SUBJECTS and sys.argv[1:] and sys.argv[1] in singles.SUBJECTS:
        name = sys.argv.pop(1)
    sys.exit(singles.run(name) if name in singles.SUBJECTS else main((__doc__ or "").partition("\n\n")[0]))
