"""The real `Movers`: processes that copy and hash files, so that the daemon's loop need not.

`pool.py` is the daemon's side, `mover.py` the process, `connections.py` what movers of two nodes
say to each other, `clients.py` their part in uploads and downloads, and `web.py` that in inputs
from the web. Why they are processes: `docs/decisions/0042-movers-carry-the-bulk.md`.
"""
