"""Tests of `snakepit_bridge`."""
