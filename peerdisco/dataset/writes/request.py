"""Validation of the arguments of `Dataset.write`."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peerdisco.client.errors import BadJob
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.writing.texts import JSON
from peerdisco.dataset.arguments import check_column_names, check_integer, check_upsert_key
from peerdisco.dataset.sources.formats import EXCEL
from peerdisco.dataset.sql.expressions import Expression, Sql, expression
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import (
    MERGES,
    MODES,
    REPLACE,
    REPLACE_PARTITIONS,
    REPLACE_WHERE,
    UPSERT,
)
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import EXTENSIONS, FORMATS, PARQUET
from peerdisco_common.local_paths import is_windows

_FOLDER_NAME = re.compile(r"[^\W_][\w .-]*")
"""Valid partition column names. Other tools skip `_` and `.` folders, and escape differently."""


class _Default(str):
    """A default string argument that can be distinguished from an explicitly passed value."""


DEFAULT_MODE: Any = _Default(REPLACE)


@dataclass(frozen=True)
class Request:
    """The validated arguments of a write. If `condition` is set, `mode` is `REPLACE_WHERE`.

    `guard` says what the commit of a write without a mode must keep; see `forgotten_mode.py`.
    """

    target: WriteTarget
    format: str
    partition_by: tuple[str, ...]
    mode: str
    is_mode_given: bool
    key: tuple[str, ...]
    condition: Expression | None
    evolve_schema: bool
    allow_shrink: bool
    row_group_rows: int | None = None
    is_from_csv: bool = False
    guard: str = ""

    @property
    def is_plain(self) -> bool:
        """Whether the write replaces the whole target with unpartitioned files."""
        return self.mode == REPLACE and not self.partition_by

    @property
    def output_options(self) -> dict[str, Any]:
        """The options of the job that writes the target's files."""
        options = {"output": self.target.location, "output_format": self.format}
        optional = {"row_group_rows": self.row_group_rows, "output_guard": self.guard}
        return options | {name: value for name, value in optional.items() if value}


def build_request(
    target: WriteTarget,
    file_format: str | None,
    partition_by: str | Sequence[str] | None,
    mode: str,
    key: str | Sequence[str] | None,
    replace_where: str | Sql | None,
    evolve_schema: object,
    allow_shrink: object,
    row_group_rows: int | None,
) -> Request:
    """Validate the arguments of `Dataset.write`, and return them as a `Request`."""
    _check_mode(mode, key, replace_where)
    if not isinstance(evolve_schema, bool):
        raise TypeError(f"evolve_schema must be True or False; got {evolve_schema!r:.100}")
    if not isinstance(allow_shrink, bool):
        raise TypeError(f"allow_shrink must be True or False; got {allow_shrink!r:.100}")
    request = Request(
        target=target,
        format=_choose_format(target, file_format),
        partition_by=_check_partition_columns(partition_by),
        mode=str.__str__(mode) if replace_where is None else REPLACE_WHERE,
        is_mode_given=mode is not DEFAULT_MODE or replace_where is not None,
        key=tuple(check_column_names("key", key)) if key else (),
        condition=None if replace_where is None else _parse_condition(replace_where),
        evolve_schema=evolve_schema,
        allow_shrink=allow_shrink,
        row_group_rows=None
        if row_group_rows is None
        else check_integer("row_group_rows", row_group_rows, 1),
    )
    if request.row_group_rows and (target.is_file or request.format != PARQUET):
        raise BadJob(
            "row_group_rows needs Parquet files in a tag or a folder: write Parquet to tag://name, "
            "or leave out row_group_rows"
        )
    if not request.is_plain:
        _check_target(request)
    return request


def _choose_format(target: WriteTarget, requested: str | None) -> str:
    name = target.location.rstrip("/").rpartition("/")[2]
    extensions = name.lower().split(".")[:0:-1] or [PARQUET]
    file_format = str(requested or "") or next(
        (EXTENSIONS[extension] for extension in extensions if extension in EXTENSIONS),
        JSON if JSON in extensions else extensions[0],
    )
    file_format = EXCEL if file_format == "xlsx" else file_format
    formats = [*FORMATS, JSON, EXCEL] if target.is_file else list(FORMATS)
    if file_format == EXCEL and file_format not in formats:
        raise BadJob(
            "a workbook must be one file, but writing to a tag or a folder creates several "
            "files: write to the path of a local file, such as report.xlsx"
        )
    if file_format == JSON and file_format not in formats:
        raise BadJob(
            "a JSON array must be one file, but writing to a tag or a folder creates several "
            "files: pass the format 'jsonl', or write to the path of a local file"
        )
    if file_format not in formats:
        raise BadJob(
            f"unknown format {file_format!r}: write supports {', '.join(formats)}. End the name "
            "with one of their extensions, such as .csv or .xlsx, or pass the format. For other "
            "formats, use to_pandas()"
        )
    return file_format


def _check_partition_columns(partition_by: str | Sequence[str] | None) -> tuple[str, ...]:
    keys = (partition_by,) if isinstance(partition_by, str) else tuple(partition_by or ())
    for key in keys:
        if not isinstance(key, str):
            raise TypeError(f"partition_by takes column names; got {key!r:.100}")
        if not _FOLDER_NAME.fullmatch(key):
            raise BadQuery(
                f"cannot partition by {key!r}: name a column that begins with a letter, and has "
                "only letters, digits, spaces and _ . -. To partition by an expression, first add "
                "a column, as in with_columns(day='t::date')"
            )
    if len(lowercase_names(keys)) < len(keys):
        raise BadQuery(f"partition_by names a column twice: {', '.join(keys)}")
    return keys


def _check_mode(mode: str, key: object, replace_where: object) -> None:
    modes = (*MODES, UPSERT)
    if mode not in modes:
        meant = str(mode).replace("overwrite", REPLACE).replace("merge", UPSERT)
        hint = did_you_mean(meant, modes) or "."
        raise BadJob(f"unknown mode {mode!r:.100}{hint} The modes are {', '.join(modes)}")
    if replace_where is not None and mode != REPLACE:
        raise BadJob(
            f"replace_where already determines which rows are replaced: leave out mode={mode!r}"
        )
    check_upsert_key(mode, key)


def _parse_condition(sql: str | Sql) -> Expression:
    condition = expression(sql)
    if condition.is_random or condition.unnests:
        raise BadQuery(
            f"replace_where cannot use {condition.shown!r}, since it must have one fixed answer "
            "for each row. Remove random() or unnest() from it"
        )
    return condition


def _check_target(request: Request) -> None:
    target = request.target
    mode = request.mode
    what = {REPLACE: "partition_by", REPLACE_WHERE: REPLACE_WHERE}.get(mode, f"mode={mode!r}")
    if mode == REPLACE_PARTITIONS and not request.partition_by:
        raise BadJob(f"{what} needs partition_by, the columns of the partitions")
    if mode in MERGES and not target.is_tag:
        raise BadJob(
            f"{what} needs a tag: write to tag://name. In a folder, mode='replace_partitions' "
            "replaces whole partitions"
        )
    if target.is_file:
        folder = "file:///folder" if is_windows() else Path(target.location).absolute().as_uri()
        raise BadJob(
            f"{what} needs a tag or a folder, but a plain path names one file: write to "
            f"tag://name, or to {folder} if all nodes see that folder"
        )
    if request.format != PARQUET:
        raise BadJob(
            f"{what} needs Parquet, since {request.format} does not say which types its columns "
            "have: write Parquet, or use a separate target for each write"
        )
