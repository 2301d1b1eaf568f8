"""The third layer: turns functions into tools, with schemas and conversions from their annotations."""
