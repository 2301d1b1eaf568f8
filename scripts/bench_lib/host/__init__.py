"""The machine of the benchmarks: its facts, and its processes."""
