"""Data transfer processes, called *movers*, which copy and hash large files.

They take this work off the daemon's event loop.

For example, node A fetches a large blob from node B like this:

1. A's daemon opens the target file. It passes the descriptor and a `Copy` order to one of its
   movers (`pool.py`, `messages.py`).
2. That mover (`mover.py`) connects to B's peer port. B's daemon authenticates it, and passes the
   socket to one of B's movers (`connections.py`).
3. B's mover sends the bytes. A's mover checks their hashes, writes them and reports its progress.
4. A's daemon syncs the file. If the mover stopped early, the daemon streams the rest itself.

Movers also carry the uploads and downloads of clients (`clients.py`, `relay.py`), and inputs from
web servers (`web.py`). `docs/decisions/0042-movers-carry-the-bulk.md` explains why they are
processes instead of threads.
"""
