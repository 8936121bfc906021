"""`ItemJob`: a job over numbered items, on which `peerdisco.map` and the Executor are built."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.job import Job
from peerdisco.client.resolve import Peer
from peerdisco_webui.rest.jobs import DoneBatch, DoneBatches

ITEM_OPTIONS = (
    *("cpus", "memory", "gpus", "labels", "backups", "retries", "retry_on", "timeout"),
    *("max_cores", "priority", "required_files", "required_modules", "isolated", "owner"),
)
"""The options of `Job.run` that a job over items takes."""

Function = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Failure:
    """The result of an item that has no value."""

    exception: BaseException


class Closed(PeerdiscoError):
    """The job takes no more calls, and has not taken these."""


def checked_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """The values of those that are set. Raises TypeError for an unknown name, and BadJob."""
    raise NotImplementedError


class ItemJob:
    """A job over items. One thread may `add` while another one calls `poll` and `read`.

    Attributes:
        job: For its name and status, and to kill or purge it.
        count: The items that this object has submitted.
    """

    job: Job
    count: int

    @classmethod
    def of_items(
        cls,
        function: Function,
        items: Iterable[tuple[Any, ...]],
        name: str | None,
        peer: Peer,
        options: Mapping[str, Any],
    ) -> ItemJob:
        """Submit a job that calls a function with each tuple of arguments."""
        raise NotImplementedError

    @classmethod
    def for_calls(
        cls,
        initializer: Function | None,
        initargs: Sequence[Any],
        name: str | None,
        peer: Peer,
        options: Mapping[str, Any],
    ) -> ItemJob:
        """An open job, which is submitted with its first calls."""
        raise NotImplementedError

    @classmethod
    def named(cls, name: str, peer: Peer, trusted: bool) -> ItemJob:
        """A job that exists. Raises NotFound."""
        raise NotImplementedError

    def add(
        self, calls: Sequence[tuple[Function, tuple[Any, ...], Mapping[str, Any]]]
    ) -> list[int | Exception]:
        """Add calls; for each its number, or why it cannot be pickled. Raises Closed."""
        raise NotImplementedError

    def close(self) -> None:
        """Let the job end when the calls so far are done."""
        raise NotImplementedError

    def poll(self, wait_s: float) -> DoneBatches:
        """The batches that were done since the last call; it waits through outages."""
        raise NotImplementedError

    def read(self, batch: DoneBatch) -> list[Any]:
        """The results of a batch: values, and a `Failure` for each item that has failed."""
        raise NotImplementedError
