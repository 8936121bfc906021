"""Disco's exceptions. Every error of peerdisco's client is a DiscoError, too."""

from collections.abc import Callable
from typing import Any, NoReturn

from peerdisco import client
from peerdisco.errors import CommError, DataError, PeerdiscoError

DiscoError = PeerdiscoError


RETRIED = (DataError, OSError, MemoryError)
"""The exceptions after which a task is retried. Any other exception fails the job."""


class JobError(client.JobError):
    """Raised when a job fails, is killed or times out. The `job` attribute is the job object."""

    __module__ = "peerdisco.disco.job"  # where pickles of earlier releases look for it

    def __init__(self, job: Any, message: str, error: Any = None) -> None:
        self._name = getattr(job, "name", str(job))
        super().__init__(self._name, message, error)
        self.job = job

    def __str__(self) -> str:
        native = client.JobError(self._name, self.message, self.error)
        native.hint = self.hint
        return str(native)


def unsupported(name: str, instead: str) -> Callable[..., NoReturn]:
    """Return a stub for an unsupported Disco function.

    Calling the stub raises a DiscoError that names the alternative in `instead`.
    """

    def refuse(*_: object, **__: object) -> NoReturn:
        raise DiscoError(f"{name} is not supported: {instead}")

    return refuse


__all__ = ["DiscoError", "JobError", "DataError", "CommError"]
