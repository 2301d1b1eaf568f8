"""Tests of the package as a whole: its names, its imports, and what is installed."""
