"""Collects the parts of a user's program that a job needs in order to run on the nodes.

`modules.py` distinguishes the program's own modules from libraries. `bytecode.py` finds what the
program's functions refer to, and `pickling.py`, `type_pickling.py` and `enums.py` pickle it.
`hints.py` reads type hints without evaluating them. `extras.py` adds what the functions reach by
other means, and `files.py` adds their source lines and data files. `per_process.py` represents
objects that are built on the nodes instead of being sent.

`libraries.py` lists the libraries, which are not sent, and `distributions.py` finds their versions.
`fingerprint.py` and `value_hash.py` hash all of this to compute cache keys. On a node,
`peerdisco/worker/program/definitions.py` loads the pickled program.
"""
