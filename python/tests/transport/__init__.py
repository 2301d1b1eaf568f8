"""Tests of how clients find and reach nodes."""
