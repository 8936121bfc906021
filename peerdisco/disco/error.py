"""Disco's exceptions. What clients of peerdisco raise is a DiscoError, too."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NoReturn

from peerdisco.errors import CommError, DataError, PeerdiscoError

if TYPE_CHECKING:
    from peerdisco.disco.job import JobError

DiscoError = PeerdiscoError


RETRIED = (DataError, OSError, MemoryError)
"""A task that raises one of these is tried again. Any other exception ends its job."""


def refused(name: str, instead: str) -> Callable[..., NoReturn]:
    """A function of Disco's that can do nothing here, and says what to use instead."""

    def refuse(*_: object, **__: object) -> NoReturn:
        raise DiscoError(f"{name} is not supported: {instead}")

    return refuse


if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Load clients only where they are needed: tasks use this module, too."""
        if name != "JobError":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from peerdisco.disco.job import JobError

        return JobError


__all__ = ["DiscoError", "JobError", "DataError", "CommError"]
