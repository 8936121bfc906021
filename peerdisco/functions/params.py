"""`Params`: what the functions of a job share, as attributes."""

from __future__ import annotations

from types import SimpleNamespace


class Params(SimpleNamespace):
    """Parameters of a job: `Params(limit=3)`. Its functions may set more: `params.seen = 0`.

    Every task starts with a copy of its own. Without any parameters it is false.
    """

    def __bool__(self) -> bool:
        return bool(vars(self))
