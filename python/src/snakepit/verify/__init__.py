"""An independent verifier for event log exports, implemented from `proto/evidence-format.md`.

Run it with ``python -m snakepit.verify EXPORT --checkpoint FILE --key KEY``. It uses no code of the nodes
or the rest of this package, and needs only Python, plus `cryptography` to check signatures. You can also copy
this directory from an installed package and run it standalone: ``python path/to/snakepit/verify EXPORT …``.
"""
