"""The worker's side of call limits: concurrency, rate limits, retries and memoization.

`caller.py` is the entry point, and `core.py` explains the design with an example. The coordinator's
side is in `peerdisco/node/coordination/limits/`.
"""
