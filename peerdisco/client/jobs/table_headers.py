"""Keeps a table with a header whole, if a MapReduce job would read its parts as plain lines.

Only the first part has the header. Code that skips the first line of its input would lose a row of
every other part. The header is a guess, so it decides only how many tasks read the file.
"""

from collections.abc import Sequence
from pathlib import Path

from peerdisco.client.decompression import decompressed, format_of
from peerdisco.client.jobs.planning import JobPlan
from peerdisco.client.warnings import warn
from peerdisco.dataflow.formats import PLAIN
from peerdisco.dataflow.texts.csv_parts import Layout, is_table_name
from peerdisco.dataflow.texts.decoding import MARK_BYTES, encoding_of
from peerdisco.functions.commands import feeds_command
from peerdisco.functions.first_lines import drops_first_line, is_stateless, treats_lines_alike
from peerdisco.program.bytecode import may_use_argument
from peerdisco.spec.job_options import BYTES
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.plural import plural

SAMPLE_BYTES = 64 << 10
GROWTH_MAX = 3
"""A text grows by at most this factor when it is converted to UTF-8."""


class HeaderCheck:
    """Decides which files of one input may be divided among tasks."""

    def __init__(self, plan: JobPlan) -> None:
        reader = plan.reader
        initializer = plan.functions.get("map_init")
        encoding = plan.values.get("encoding")
        reads_lines = reader is None or feeds_command(reader)
        is_blind = (
            reader is None and initializer is None and is_stateless(plan.functions.get("map"))
        )
        self._may_skip = reads_lines and not (is_blind or treats_lines_alike(reader))
        self._skips = drops_first_line(reader) or (
            reader is None and initializer is not None and may_use_argument(initializer, 0)
        )
        self._encoding = None if encoding == BYTES else encoding
        self._whole: list[str] = []

    def may_split(self, url: str, start: bytes) -> bool:
        """Return False if the job may take the first line of a file's `start` for a header."""
        if self._skips or (self._may_skip and self._has_header(url, start)):
            self._whole.append(url)
            return False
        return True

    def must_stay_whole(self, path: Path, chunk_bytes: int) -> bool:
        """Return True if a local file may not be divided into chunks, but could have several."""
        if not self._may_skip or not path.is_file():  # A pipe can be read only once.
            return self._skips
        if path.stat().st_size * GROWTH_MAX < chunk_bytes and format_of(path) is PLAIN:
            return False
        with path.open("rb") as raw, decompressed(raw, str(path), archives=True) as file:
            return not self.may_split(path.name, file.read(SAMPLE_BYTES))

    def warn(self) -> None:
        """Report the files that stay whole although the job has set `split_size`."""
        if self._whole:
            warn(
                f"split_size has no effect on {_name_files(self._whole)}: the first line may be "
                "a header, which only the first byte range would have. To divide a table among "
                "tasks, store it with `ddfs chunk`, or read it as a dataset"
            )

    def _has_header(self, name: str, start: bytes) -> bool:
        text = start.decode(encoding_of(start[:MARK_BYTES], self._encoding), "replace")
        layout = Layout(text[: text.rfind("\n") + 1].removeprefix("\ufeff").encode())
        is_table = is_table_name(name) or layout.is_table()
        return is_table and (layout.has_header()[0] or layout.notes > 0)


def _name_files(urls: Sequence[str]) -> str:
    others = f" and {plural(len(urls) - 1, 'other file')}" if urls[1:] else ""
    return shown(min(urls)) + others
