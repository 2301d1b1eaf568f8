"""A fleet's worker: a project that its owner runs in containers, with `snakepit-worker --project`.

- `command` parses the arguments, and prepares the process.
- `settings` divides the project's settings between the process and its pool.
- `worker` keeps one stream to the cluster, and decides when the process exits.
- `health` and `signals` handle the platform's probes, and its request to stop.
"""
