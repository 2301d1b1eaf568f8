"""Starts a worker process, either directly or by forking a zygote."""
