"""Tests of values, and of the forms in which they travel."""
