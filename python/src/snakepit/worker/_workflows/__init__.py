"""Runs workflows: jobs whose interrupted runs equal an uninterrupted one.

- `_attempt` runs one attempt, and turns its verdict into the call's result.
- `_body`, `_requests` and `_step_calls` turn what the workflow's function does into operations.
- `_step_runner` runs steps, and `_step_session` buffers their writes.
- `_journal` stores entries and polls waits through the node. `_previews` decides what they show of arguments.
- `_engine` delivers entries to the `_pending` operations, and `_loop` runs async functions on it. `_recorder`
  decides on new entries. They do I/O only through the protocols `Journal` and `StepExecutor`.
- `_matching`, `_arguments` and `_branches` let changed code retrace a journal. `_cuts` applies retries.
- `_model` has their shared types, and `_outcomes` and `_failures` the stored forms of results and exceptions.
- `_failure_filter` keeps secrets out of those exceptions, and `_stand_ins` replaces their response objects.
- `_losses` warns if a workflow uses what an exception has lost that way.
- `_mistakes` warns about clocks and the like, in tests and during development.

Open workflows outlive releases. So the kinds, names and arguments that make up the keys of operations must
never change, and neither must the requests that a session's method sends.
"""
