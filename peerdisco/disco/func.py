"""An alias of `worker.classic.func`."""

from peerdisco.disco.worker.classic.func import *  # noqa: F403 - as in Disco
from peerdisco.disco.worker.classic.func import __all__ as __all__
from peerdisco.disco.worker.classic.prototypes import (  # noqa: F401 - `*` must not hide Python's
    combiner,
    map,  # noqa: A004
    partition,
    reduce,
    reduce2,
)
