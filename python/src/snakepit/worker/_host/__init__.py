"""Loads an adapter and finds its tools."""

from snakepit.worker._host._adapter import Host, load, log_stacks, preload

__all__ = ["Host", "load", "log_stacks", "preload"]
