"""Keeps a table with a header whole, if a MapReduce job would read its ranges as plain lines.

Only the first byte range has the header. Code that skips the first line of its input would lose a
row of every other range. The header is a guess, so it decides only how many tasks read the file.
"""

from __future__ import annotations

from collections.abc import Sequence

from peerdisco.client.warnings import warn
from peerdisco.dataflow.texts.csv_parts import Layout, is_table_name
from peerdisco.functions.commands import feeds_command
from peerdisco.spec.job_options import BYTES
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.plural import plural


class HeaderCheck:
    """Examines the large files of one input, and warns about the tables among them."""

    def __init__(self, reader: object, encoding: str | None) -> None:
        self._is_command = feeds_command(reader)
        self._reads_lines = reader is None or self._is_command
        self._encoding = "utf-8" if encoding in (None, BYTES) else encoding
        self._with_header: list[str] = []
        self._without_header: list[str] = []

    def may_split(self, url: str, start: bytes) -> bool:
        """Return False if a file is read as lines, and its first bytes may contain a header."""
        if not self._reads_lines:
            return True
        text = start[: start.rfind(b"\n") + 1].decode(self._encoding, "replace")
        layout = Layout(text.removeprefix("\ufeff").encode())
        if not (is_table_name(url) or layout.is_table()):
            return True
        has_header = layout.has_header()[0] or layout.notes > 0
        (self._with_header if has_header else self._without_header).append(url)
        return not has_header

    def warn(self) -> None:
        """Report the tables that stay whole, and those whose first row a command may mistake."""
        if self._with_header:
            warn(
                f"split_size has no effect on {_name_files(self._with_header)}: the first line "
                "looks like a header, which only the first byte range would have. To divide a "
                "table among tasks, store it with `ddfs chunk`, or read it as a dataset"
            )
        if self._without_header and self._is_command:
            warn(
                f"{_name_files(self._without_header)}: only the first byte range has the table's "
                "first row, which is taken for data. If that row is a header, remove split_size"
            )


def _name_files(urls: Sequence[str]) -> str:
    others = f" and {plural(len(urls) - 1, 'other file')}" if urls[1:] else ""
    return shown(min(urls)) + others
