"""Lists the data files and the deleted rows of a pyiceberg scan, on the client."""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from pyiceberg.expressions import AlwaysTrue, And, Or
from pyiceberg.expressions.visitors import bind, extract_field_ids, rewrite_not
from pyiceberg.io.pyarrow import _read_deletes
from pyiceberg.manifest import DataFileContent, FileFormat, ManifestContent
from pyiceberg.table import DataScan
from pyiceberg.transforms import IdentityTransform

from peerdisco.client.errors import BadInput
from peerdisco.dataset.sources.delta.reader import pack_deletions
from peerdisco.dataset.sources.files import FILES_AT_ONCE
from peerdisco.dataset.sources.iceberg.reader import Selection, find_float_ids
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.local_paths import from_url_path, with_slashes
from peerdisco_common.urls import has_scheme

FORMAT_VERSION_MAX = 2

_FILE_SCHEME = re.compile(r"file:(//)?")


@dataclass(frozen=True)
class Snapshot:
    """What a scan reads. It contains neither the table's properties nor its credentials.

    Attributes:
        number: The snapshot's ID, or None for an incremental scan or a table without a snapshot.
        specs: pyiceberg's partition specs, by their IDs.
        files: pyiceberg's manifest records of the data files, by path or URL.
        deletions: The deleted rows of each file that has any, as `pack_deletions` encodes them.
    """

    number: int | None
    selection: Selection
    specs: Mapping[int, Any]
    files: Mapping[str, Any]
    deletions: Mapping[str, bytes]

    def find_constants(self, file: Any) -> dict[int, Any]:
        """Return the values of a file's identity partitions, by the IDs of their columns."""
        return {
            field.source_id: file.partition[position]
            for position, field in enumerate(self.specs[file.spec_id].fields)
            if isinstance(field.transform, IdentityTransform)
        }


def read_snapshot(scan: Any, name: str) -> Snapshot:
    """Plan a scan of the table `name`, and read its delete files. Raises BadInput."""
    try:
        selection = _describe_selection(scan)
        snapshot = scan.snapshot() if isinstance(scan, DataScan) else None
        _check_scan(scan, snapshot)
        pruning = _remove_float_tests(scan, rewrite_not(scan.row_filter))
        tasks = list(scan.update(row_filter=pruning).plan_files())
        files = {_locate_file(task.file.file_path): task.file for task in tasks}
        _check_files(files, len(tasks))
        deletions = _read_deletions(scan.io, tasks)
    except Exception as error:  # The library's exceptions have no common base class.
        raise BadInput(f"cannot read the Iceberg table {name}: {error}") from None
    number = snapshot.snapshot_id if snapshot else None
    return Snapshot(number, selection, scan.table_metadata.specs(), files, deletions)


def _remove_float_tests(scan: Any, condition: Any) -> Any:
    """Widen a filter without negations, so that no file is skipped because of a float column.

    pyiceberg compares a file's bounds with an unrounded constant, and ignores NaN in them. It would
    skip files whose rows match the filter.
    """
    if isinstance(condition, And | Or):
        sides = (_remove_float_tests(scan, side) for side in (condition.left, condition.right))
        return type(condition)(*sides)
    schema = scan.table_metadata.schema()
    has_floats = find_float_ids(schema, bind(schema, condition, scan.case_sensitive))
    return AlwaysTrue() if has_floats else condition


def _describe_selection(scan: Any) -> Selection:
    metadata = scan.table_metadata
    current = metadata.schema()
    original = scan.update(selected_fields=("*",)).projection()
    for field_id in extract_field_ids(bind(current, scan.row_filter, scan.case_sensitive)):
        column = current.find_column_name(field_id)
        if column in original.column_names and original.find_field(column).field_id != field_id:
            raise ValueError(
                f"{column!r} is now another column than in the scan's snapshot, so pyiceberg "
                "would filter by the wrong column. Use read(scan).filter(...) instead of row_filter"
            )
    mapping = metadata.name_mapping()
    is_filtered = scan.row_filter != AlwaysTrue()
    return Selection(
        scan.projection().model_dump_json(),
        mapping.model_dump_json() if mapping else "",
        metadata.format_version,
        scan.row_filter if is_filtered else None,
        current.model_dump_json() if is_filtered else "",
        scan.case_sensitive,
    )


def _check_scan(scan: Any, snapshot: Any) -> None:
    if (version := scan.table_metadata.format_version) > FORMAT_VERSION_MAX:
        raise ValueError(
            f"it has format version {version}, but peerdisco reads only versions up to "
            f"{FORMAT_VERSION_MAX}. If the rows fit into memory, use from_items(scan.to_arrow())"
        )
    if scan.limit is not None:
        raise ValueError(
            "the scan has a limit, which parallel tasks cannot apply. Leave it out, and use "
            f"read(scan).limit({scan.limit})"
        )
    catalog = getattr(scan, "catalog", None)
    if catalog and catalog.supports_server_side_planning():
        raise ValueError(
            "its catalog plans scans on the server, which peerdisco does not support. Load the "
            "catalog with scan-planning-mode=client"
        )
    # pyiceberg refuses only the equality deletes whose statistics match the scan's filter.
    for manifest in snapshot.manifests(scan.io) if snapshot else ():
        has_deletes = manifest.content == ManifestContent.DELETES
        for entry in manifest.fetch_manifest_entry(scan.io) if has_deletes else ():
            if entry.data_file.content == DataFileContent.EQUALITY_DELETES:
                raise ValueError(
                    "it has equality deletes, which pyiceberg cannot apply. Compact the table "
                    "until no such delete file remains"
                )


def _check_files(files: Mapping[str, Any], count: int) -> None:
    if len(files) < count:
        raise ValueError("it lists a data file twice, which Iceberg forbids. Repair the table")
    for path, file in files.items():
        if file.file_format != FileFormat.PARQUET or file.key_metadata:
            raise ValueError(
                f"{shown(path)} is encrypted or is not a Parquet file. Rewrite the table as plain "
                "Parquet"
            )


def _read_deletions(io: Any, tasks: Sequence[Any]) -> dict[str, bytes]:
    by_path = {task.file.file_path: task for task in tasks}
    delete_files = list({file for task in tasks for file in task.delete_files})
    positions = defaultdict(list)
    with ThreadPoolExecutor(FILES_AT_ONCE) as pool:
        contents = pool.map(partial(_read_deletes, io), delete_files)
        for delete_file, content in zip(delete_files, contents, strict=True):
            for path in content.keys() & by_path.keys():
                if delete_file in by_path[path].delete_files:
                    positions[path].append(content[path].to_numpy())
    return {
        _locate_file(path): _pack_positions(by_path[path].file, np.concatenate(parts))
        for path, parts in positions.items()
    }


def _pack_positions(file: Any, positions: Any) -> bytes:
    if not ((positions >= 0) & (positions < file.record_count)).all():
        raise ValueError(
            f"a delete file names a row that {shown(file.file_path)} lacks. Repair the table"
        )
    is_kept = np.ones(file.record_count, bool)
    is_kept[positions] = False
    return pack_deletions(pa.array(is_kept))


def _locate_file(location: str) -> str:
    """Return the job input for a location. Iceberg does not percent-encode its `file:` URLs."""
    if scheme := _FILE_SCHEME.match(location):
        return Path(from_url_path(location[scheme.end() :])).absolute().as_uri()
    if has_scheme(location):
        return re.sub(r"^s3[an]:", "s3:", location)
    return with_slashes(Path(location))
