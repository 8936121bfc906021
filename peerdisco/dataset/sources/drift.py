"""`Drift`: notices that a source's files have other columns than when `read` looked at them."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound
from peerdisco.client.jobs.inputs import Input
from peerdisco.dataset.sources.files import File, files_of
from peerdisco.errors import BadQuery
from peerdisco_common.urls import FILE, file_path


@dataclass(frozen=True)
class Drift:
    """The columns that `read` has found.

    Attributes:
        stamps: Identify the files in which it has found them.
        find_columns: Looks at other files in the same way; returns None if it cannot open them.
    """

    schema: pa.Schema
    stamps: frozenset[Hashable]
    find_columns: Callable[[Cluster, Sequence[File]], pa.Schema | None]

    def describe(self, cluster: Cluster, inputs: Sequence[Input]) -> str:
        """Say how the columns of these inputs differ; return an empty string if they do not."""
        try:
            files = files_of(cluster, inputs)
            if not files or stamps_of(files) == self.stamps:
                return ""
            current = self.find_columns(cluster, files)
        except BadQuery as error:
            return str(error)
        except (BadInput, NotFound):  # the job reports it, or skips it by max_failed_inputs
            return ""
        return "" if current is None else ", ".join(_differences(self.schema, current))


def stamps_of(files: Sequence[File]) -> frozenset[Hashable]:
    """Return values that change when files are added, removed, or overwritten on this machine."""
    return frozenset(map(_stamp, files))


def _stamp(file: File) -> Hashable:
    place = file.place if isinstance(file.place, Path) else file.place[0]
    if isinstance(place, str) and place.startswith(FILE):
        place = Path(file_path(place))
    if isinstance(place, Path):
        with suppress(OSError):
            status = place.stat()
            return place, status.st_size, status.st_mtime_ns
    return place


def _differences(earlier: pa.Schema, current: pa.Schema) -> Iterator[str]:
    old, new = ({field.name.lower(): field for field in one} for one in (earlier, current))
    for name, field in (old | new).items():
        if name not in old:
            yield f"{field.name!r} is new"
        elif name not in new:
            yield f"{field.name!r} is gone"
        elif field.type != old[name].type:
            yield f"{field.name!r} was {old[name].type} and is now {field.type}"
