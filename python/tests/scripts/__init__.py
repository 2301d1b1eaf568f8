"""Tests of the scripts that test and measure the project."""
