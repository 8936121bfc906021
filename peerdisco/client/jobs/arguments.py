"""The arguments of `Job.run`; those that Disco had may also be attributes of the job's class."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from peerdisco.client.jobs.packing import CLASSIC
from peerdisco.client.submitting.options import PARAMETERS
from peerdisco.client.submitting.settings import STREAMS
from peerdisco.client.warnings import did_you_mean

P = ParamSpec("P")
T = TypeVar("T")

RUN_ONLY = ("encoding", "isolated", "temporary", "schemes", "runner", *PARAMETERS)
"""Disco had none of these, so attributes of these names are the program's own."""


def or_attributes(run: Callable[P, T]) -> Callable[P, T]:
    """Let `run` get its `arguments_of`. So its signature has the real defaults, for editors."""
    defaults: dict[str, Any] = run.__kwdefaults__ or {}

    @wraps(run)
    def complete(*job: P.args, **given: P.kwargs) -> T:
        for name in given.keys() - defaults.keys():
            hint = did_you_mean(name, defaults)
            raise TypeError(f"{run.__qualname__} has no argument {name!r}{hint}")
        return run(*job, **arguments_of(job[0], given, defaults))

    return complete


def arguments_of(
    job: object, given: Mapping[str, Any], defaults: Mapping[str, Any]
) -> dict[str, Any]:
    """All arguments of a run: those that are given, else the job's attributes, else the defaults.

    A job with a pipeline has no functions but those of its stages, so `map` and the like may be
    attributes for other purposes.
    """
    arguments = {
        name: default if name in RUN_ONLY else getattr(job, name, default)
        for name, default in defaults.items()
    }
    arguments |= given
    if arguments["pipeline"] is not None:
        arguments |= {name: given.get(name) for name in (*CLASSIC, *STREAMS, "partitions")}
    return arguments
