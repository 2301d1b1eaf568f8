"""Tests of how functions become tools."""
