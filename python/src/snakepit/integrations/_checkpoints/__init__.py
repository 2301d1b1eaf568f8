"""How the checkpointer for LangGraph stores a thread. Nothing here sends requests: all functions yield steps.

A thread is one session. It has at most a few hundred variables, however long it becomes, because everything
is in lists that only grow. So writers need no locks, and cannot replace what another one has written.

- `records` has one item for each checkpoint, and one for the writes of each task.
- `index` has a short entry for each record, at the same position. A reader keeps the entries, and later
  reads only the new ones.
- Lists with a number as their name have the pieces of channels, such as messages, and `values` has other
  large values. Records contain positions in these lists, so a message is not stored for each checkpoint.

All lists exist on two sides, `a/` and `b/`, and the variable `side` names the one that is in use. To remove
records, `rewrite` copies the others to the second side, and then changes `side`. Each write requires that
`side` has not changed, and each read checks this at its end.
"""
