"""The worker runtime: a process that runs an adapter's tools for its node.

A node starts ``python -m snakepit.worker``, directly or through a zygote. `_process` sets up the process, and
`_worker` loads the adapter, connects to the node and serves calls until the node drains the worker or ends.
`_host` imports the adapter, and `_entries` finds its tools. `_settings` describes the environment.

The path of a call:

1. `_connection` reads it from the node.
2. `_dispatcher` accepts it as a `Invocation`, and decides when and where it runs.
3. `_slots` runs it on a thread, or `_async_slots` on the event loop of async tools.
4. `_runner` calls the tool. `_interface` decodes its arguments and encodes its result.
5. `_outbox` collects results, and `_connection` writes them to the node.

A call can be an attempt of a job. `_jobs` has what differs then, and `_steps` stores results in it.

If a worker has one slot and its tools are quick, the slot's thread does all of this itself: `_inline_reader`.

The same modules run the tools that other processes offer to nodes; see `snakepit._offers`.
"""
