"""The arguments of `Job.run`; those that Disco had may also be attributes of the job's class."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from peerdisco.client.submitting.options import PARAMETERS
from peerdisco.client.submitting.packing import CLASSIC
from peerdisco.client.submitting.settings import STREAMS
from peerdisco.client.telling import did_you_mean

P = ParamSpec("P")
T = TypeVar("T")

RUN_ONLY = ("encoding", "isolated", "temporary", "schemes", "runner", *PARAMETERS)
"""Disco had none of these, so attributes of these names are the program's own."""


def or_attributes(run: Callable[P, T]) -> Callable[P, T]:
    """Take arguments that are not given from the attributes of that name, but none of RUN_ONLY.

    So the signature has the real defaults, for `help` and editors. A job with a pipeline has no
    functions but those of its stages, so `map` and the like may be attributes for other purposes.
    """
    defaults: dict[str, Any] = run.__kwdefaults__ or {}

    @wraps(run)
    def complete(*job: P.args, **given: P.kwargs) -> T:
        for name in given.keys() - defaults.keys():
            hint = did_you_mean(name, defaults)
            raise TypeError(f"{run.__qualname__} has no argument {name!r}{hint}")
        arguments = {
            name: default if name in RUN_ONLY else getattr(job[0], name, default)
            for name, default in defaults.items()
        }
        arguments |= given
        if arguments["pipeline"] is not None:
            arguments |= {name: given.get(name) for name in (*CLASSIC, *STREAMS, "partitions")}
        return run(*job, **arguments)

    return complete
