"""`Params`, the namespace that holds the parameters of a job's functions."""

from types import SimpleNamespace


class Params(SimpleNamespace):
    """A namespace for a job's parameters, such as `Params(limit=3)`.

    Every task receives its own copy, and may set further attributes on that copy. An empty `Params`
    object is false.
    """

    def __bool__(self) -> bool:
        return bool(vars(self))
