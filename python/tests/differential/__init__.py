"""Runs the same programs with earlier Python packages and with today's."""
