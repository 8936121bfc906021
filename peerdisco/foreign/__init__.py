"""Workers in any language: Disco's worker protocol 1.1, and the job packs that bring them.

`packs.py` reads a pack, `frames.py` and `protocol.py` are the conversation with a worker. All three
are pure. The task process that holds it is in `peerdisco/worker/foreign/task.py`, and
`docs/worker-protocol.md` is for those who write workers.
"""

DISCO_PACK = "disco_pack"
"""Under this name such a pack stands among the functions of a job, in place of others."""
