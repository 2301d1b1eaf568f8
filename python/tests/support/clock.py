"""A wall clock for a cluster, with which tests skip long waits, such as that for cron's next minute."""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import time
from pathlib import Path

from snakepit import LocalCluster

_SOURCE = Path(__file__).parents[3] / "cluster-tests/src/faults.c"
# The size of its `struct faults`, which begins with the clock's offset.
_FIELDS_BYTES = 64
# A little longer than OUTAGE_MIN in raft/group/src/clock.rs. The cluster's time ignores shorter jumps too.
_OUTAGE_S = 3.5


class Clock:
    """Processes with its `environment` share this clock. The test's own process keeps the real time."""

    def __init__(self, folder: Path) -> None:
        library, self._fields = folder / "faults.so", folder / "faults"
        subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, _SOURCE], check=True)
        self._fields.write_bytes(bytes(_FIELDS_BYTES))
        self._ahead_s = 0
        self.environment = {
            "LD_PRELOAD": str(library),
            "SNAKEPIT_FAULTS": str(self._fields),
            "SNAKEPIT_SYNCED": os.devnull,
        }

    def advance(self, seconds: int) -> None:
        """Move the clock. Going back is only safe before a cluster is created."""
        self._ahead_s += seconds
        with self._fields.open("r+b") as fields:
            fields.write(struct.pack("=q", 1000 * self._ahead_s))

    def now_s(self) -> float:
        """Its time, in seconds since 1970."""
        return time.time() + self._ahead_s

    def skip_to_next_minute(self, cluster: LocalCluster) -> None:
        """The cluster takes the jump for the end of an outage."""
        remaining_s = 60 - int(self.now_s()) % 60
        if remaining_s <= _OUTAGE_S:
            time.sleep(remaining_s)
            return
        self.advance(remaining_s)
        # A single node trusts its clock only after a real outage.
        if len(pids := cluster.pids) == 1:
            os.kill(pids[0], signal.SIGSTOP)
            try:
                time.sleep(_OUTAGE_S)
            finally:
                os.kill(pids[0], signal.SIGCONT)
