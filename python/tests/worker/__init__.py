"""Tests of workers, and of processes that offer tools."""
