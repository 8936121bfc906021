"""Provides a separate, named random number generator (stream) for each purpose.

Drawing an extra number from one stream therefore affects no other stream.

A stream is seeded by its name (`Random(str)` hashes it with SHA-512, whatever PYTHONHASHSEED
is). The subclass lets `network/ambient.py` distinguish our generators from those of libraries.
"""

import random


class Stream(random.Random):
    """A random number generator that belongs to the simulation, and is never reseeded."""


def stream(*names: object) -> Stream:
    """Create the random stream named by `names`.

    Equal names produce equal values in any process.
    """
    return Stream("/".join(str(name) for name in names))
