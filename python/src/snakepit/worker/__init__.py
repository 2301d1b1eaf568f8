"""The worker runtime: a process that runs an adapter's tools for its node.

These are its layers. Each may import only those below it, and a test enforces that.

- `_process` starts the process, directly or by forking a zygote.
- `_check` is the one-shot worker that checks open jobs for a deploy.
- `_worker` loads the adapter, wires up the layers below, and reconnects.
- `_connection` does the handshake, reads the node's messages and sends heartbeats.
- `_scheduling` decides when each call runs, and on which thread.
- `_runner` runs one call, from its arguments to its result.
- `_execution` provides the call's instance, arguments, transaction and stream.
- `_workflows` replays and extends the journal of a workflow.
- `_jobs` adds what job attempts need: items, retry hints and steps.
- `_calls` holds the state of a call, and reports its outcome.
- `_wire` frames and batches messages.
- `_host` imports the adapter and finds its tools.
- `_runtime` has the settings, threads, event loops and log.

Released nodes import `_worker` and `_host.load`, and look for `_runner.py` in crash reports, so those three
must keep their paths. `snakepit._offers`, `snakepit._fleet` and `snakepit._testing` reuse these layers.
"""
