"""Workers in any language: Disco's worker protocol 1.1, and the job packs that contain them.

`packs.py` reads a pack, `frames.py` and `protocol.py` are the conversation with a worker. All three
are pure. The task process that runs a worker is in `peerdisco/worker/foreign/task.py`;
`docs/worker-protocol.md` is the guide for authors of workers.
"""
