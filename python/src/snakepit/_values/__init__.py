"""The first layer: Python values, and the forms in which they travel. Nothing here knows a node."""
