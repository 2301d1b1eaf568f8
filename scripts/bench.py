"""Compare Snakepit with other systems, one at a time on this machine.

``scripts/bench`` installs and builds what this needs, and runs it. benchmarks.md has the results.
"""

from __future__ import annotations

import sys

from bench_lib import singles
from bench_lib.main import main

if __name__ == "__main__":
    if sys.argv[1:] and sys.argv[1] in singles.SUBJECTS:
        sys.exit(singles.run(sys.argv.pop(1)))
    sys.exit(main((__doc__ or "").partition("\n\n")[0]))
