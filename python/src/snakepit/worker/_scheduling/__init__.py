"""Decides when each call runs, and on which thread."""
