"""Tests of `snakepit.integrations`."""
