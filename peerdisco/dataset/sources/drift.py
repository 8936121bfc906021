"""Detection of schema drift: a source's columns changing after `read` was called."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound
from peerdisco.client.jobs.inputs import Input
from peerdisco.dataset.sources.doubts import Doubt, Doubts
from peerdisco.dataset.sources.files import File, list_files
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery
from peerdisco_common.urls import FILE, file_path


class DoubtfulRows(BadInput):
    """It is unclear which rows of a file are data, so no query may read it."""


@dataclass(frozen=True)
class Drift:
    """Detects whether a source's columns have changed since `read` inspected its files.

    Attributes:
        schema: The columns that `read` found.
        fingerprints: Identify the files that `read` inspected.
        find_columns: Returns the schema of a list of files, or None if they cannot be opened, and
            the doubts about renamed columns that the reader itself would not notice.
    """

    schema: pa.Schema
    fingerprints: frozenset[Hashable]
    find_columns: Callable[[Cluster, Sequence[File]], tuple[pa.Schema | None, Doubts]]

    def inspect(self, cluster: Cluster, inputs: Sequence[Input]) -> tuple[str, Doubts]:
        """Return how the inputs' columns have changed, or "", and the doubts that this raises.

        Raises DoubtfulRows.
        """
        try:
            files = list_files(cluster, inputs)
            if not files or fingerprint_files(files) == self.fingerprints:
                return "", {}
            current, doubts = self.find_columns(cluster, files)
        except DoubtfulRows:
            raise
        except BadQuery as error:
            return str(error), {}
        # The job reports this error, or skips the input under `max_failed_inputs`.
        except BadInput, NotFound:
            return "", {}
        if current is None:
            return "", {}
        changes = ", ".join(_differences(self.schema, current))
        old, new = lowercase_names(self.schema.names), lowercase_names(current.names)
        reason = f"is gone, since the columns have changed: {changes}. Call read again"
        gone = {name: Doubt(name, reason) for name in sorted(old - new) if new - old}
        return changes, {**doubts, **gone}


def fingerprint_files(files: Sequence[File]) -> frozenset[Hashable]:
    """Return fingerprints that change when a file is added, removed or locally overwritten."""
    return frozenset(map(_fingerprint, files))


def _fingerprint(file: File) -> Hashable:
    place = file.place if isinstance(file.place, Path) else file.place[0]
    if isinstance(place, str) and place.startswith(FILE):
        place = Path(file_path(place))
    if isinstance(place, Path):
        with suppress(OSError):
            status = place.stat()
            return place, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    return place


def _differences(earlier: pa.Schema, current: pa.Schema) -> Iterator[str]:
    old, new = ({field.name.lower(): field for field in schema} for schema in (earlier, current))
    for name, field in (old | new).items():
        if name not in old:
            yield f"{field.name!r} is new"
        elif name not in new:
            yield f"{field.name!r} is gone"
        elif field.type != old[name].type:
            yield f"{field.name!r} was {old[name].type} and is now {field.type}"
