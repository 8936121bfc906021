"""An alias of `worker.classic.modutil`."""

from peerdisco.disco.worker.classic.modutil import *  # noqa: F403 - an alias
from peerdisco.disco.worker.classic.modutil import __all__ as __all__
