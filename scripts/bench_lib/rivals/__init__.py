"""Drivers that call the measured systems, and the code that these systems run. Each has its own packages."""
