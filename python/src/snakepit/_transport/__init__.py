"""The second layer: finds the nodes of a cluster, sends requests to them, and repeats those that fail."""
