"""The comparisons, and their tables."""
