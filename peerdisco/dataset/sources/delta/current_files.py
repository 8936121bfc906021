"""Finds the current files of a Delta table through fsspec, without the `deltalake` library.

A program that reads a table's Parquet files directly may have neither that library nor credentials
for it. `log.py` reads a table as a whole, which needs much more of the protocol.
"""

from __future__ import annotations

import json
import os
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pyarrow as pa

from peerdisco.dataset.sources.delta.log import LOG_FOLDER, list_unknown_features
from peerdisco.stores.urls import locate
from peerdisco_common.urls import is_foreign

Action = dict[str, Any]

_COMMIT = re.compile(r"(\d{20})\.json")
_CHECKPOINT = re.compile(r"(\d{20})\.checkpoint(?:\.\d{10}\.(\d{10})|\.[\w-]+)?\.(?:parquet|json)")
_COLUMNS = ["add.path", "add.deletionVector", "metaData", "protocol", "sidecar.path"]
_COLUMN_ID = "delta.columnMapping.id"
_LAST_COLUMN_ID = "delta.columnMapping.maxColumnId"
_PHYSICAL_NAME = "delta.columnMapping.physicalName"


@dataclass
class CurrentFiles:
    """The data files of a table's latest version.

    Attributes:
        deletions: Whether each file has a deletion vector, by its path within the table.
        renames_columns: Whether a column has another name in the files than in the table.
        has_dropped_columns: Whether the files may contain columns that the table no longer has.
        partition_columns: The columns whose values are in the log instead of the files.
        unknown_features: The features that a reader must support, but peerdisco does not.
    """

    deletions: dict[str, bool] = field(default_factory=dict)
    renames_columns: bool = False
    has_dropped_columns: bool = False
    partition_columns: tuple[str, ...] = ()
    unknown_features: tuple[str, ...] = ()

    def apply(self, actions: list[Action]) -> None:
        """Apply one commit, which may both remove and add a path, in either order."""
        for action in actions:
            if removed := action.get("remove"):
                self.deletions.pop(unquote(removed["path"]), None)
        for action in actions:
            if added := action.get("add"):
                self.deletions[unquote(added["path"])] = bool(added.get("deletionVector"))
            if metadata := action.get("metaData"):
                self._set_metadata(metadata)
            if protocol := action.get("protocol"):
                version, features = protocol["minReaderVersion"], protocol.get("readerFeatures")
                self.unknown_features = tuple(list_unknown_features(version, features))

    def _set_metadata(self, metadata: Action) -> None:
        columns = list(_walk_fields(json.loads(metadata["schemaString"])))
        self.renames_columns = any(
            notes.get(_PHYSICAL_NAME, name) != name for name, notes in columns
        )
        # Column mapping numbers all fields from 1 and never reuses a number.
        last_id = int(dict(metadata.get("configuration") or ()).get(_LAST_COLUMN_ID, 0))
        numbered = sum(_COLUMN_ID in notes for _, notes in columns)
        self.has_dropped_columns = 0 < numbered < last_id
        self.partition_columns = tuple(metadata.get("partitionColumns") or ())


def read_current_files(root: str) -> CurrentFiles:
    """Read the last checkpoint and the later commits of the table at a path or an fsspec URL."""
    log = f"{root}/{LOG_FOLDER}"
    names = sorted(_list_names(log))
    version, parts = _find_checkpoint(names)
    files = CurrentFiles()
    for name in parts:
        files.apply(list(_read_actions(log, name)))
    for name in names:
        if (commit := _COMMIT.fullmatch(name)) and int(commit[1]) > version:
            version += 1
            if int(commit[1]) != version:
                raise ValueError(f"version {version} is missing")
            files.apply(list(_read_actions(log, name)))
    return files


def _find_checkpoint(names: list[str]) -> tuple[int, list[str]]:
    """Return the version and the files of the last complete checkpoint, or -1 and no files."""
    checkpoints: dict[tuple[int, int], list[str]] = defaultdict(list)
    for match in filter(None, map(_CHECKPOINT.fullmatch, names)):
        checkpoints[int(match[1]), int(match[2] or 1)].append(match[0])
    complete = (
        (version, parts[:count])
        for (version, count), parts in checkpoints.items()
        if len(parts) >= count
    )
    return max(complete, default=(-1, []))


def _read_actions(log: str, name: str) -> Iterator[Action]:
    content = _read_bytes(f"{log}/{name}")
    if name.endswith(".json"):
        actions = [json.loads(line) for line in content.splitlines() if line.strip()]
    else:
        from pyarrow import parquet

        actions = parquet.ParquetFile(pa.BufferReader(content)).read(_COLUMNS).to_pylist()
    for action in actions:
        if sidecar := action.get("sidecar"):
            yield from _read_actions(log, f"_sidecars/{unquote(os.path.basename(sidecar['path']))}")
        else:
            yield action


def _walk_fields(schema: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and the metadata of every field in a Delta schema, at any depth."""
    if not isinstance(schema, dict):
        return
    for column in schema.get("fields", ()):
        yield column["name"], column.get("metadata") or {}
        yield from _walk_fields(column["type"])
    for key in ("elementType", "keyType", "valueType"):
        yield from _walk_fields(schema.get(key))


def _list_names(folder: str) -> list[str]:
    if not is_foreign(folder):
        return os.listdir(folder)
    system, path = locate(folder)
    system.invalidate_cache()
    return [name.rpartition("/")[2] for name in system.ls(path, detail=False)]


def _read_bytes(location: str) -> bytes:
    if not is_foreign(location):
        return Path(location).read_bytes()
    system, path = locate(location)
    return bytes(system.cat_file(path))
