"""Tests of clients, sessions and transactions."""
