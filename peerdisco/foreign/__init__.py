"""Supports workers in any language, through Disco's worker protocol 1.1 and its job packs.

`packs.py` parses a job pack, and `frames.py` and `protocol.py` implement the conversation with a
worker. All three are pure. `peerdisco/worker/foreign/task.py` runs the worker's process, and
`docs/worker-protocol.md` is the guide for authors of workers.
"""
