"""What of a user's program goes into a job's pack, so that its functions behave on the nodes.

`modules.py` tells its own modules from libraries, `bytecode.py` finds what its functions refer to,
and `pickling.py` pickles that, with `enums.py`. `extras.py` adds what they find by other means, and
`files.py` their source lines and data files. `per_process.py` stands for what is built on the nodes
instead of being sent. `libraries.py` lists what is not sent, and `distributions.py` finds its
versions. `fingerprint.py` hashes all that with `value_hash.py`, for the keys of the cache. Next:
`peerdisco/worker/program/definitions.py`, which loads it all.
"""
