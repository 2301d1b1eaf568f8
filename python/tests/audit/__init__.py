"""Tests of what auditors do: read the log, follow it, and check receipts."""
