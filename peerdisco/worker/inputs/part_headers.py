"""Decides whether a later part of a stored table begins with the table's header again.

The reader of a job must neither count that header as a row, nor drop a row in its place.
"""

from collections.abc import Callable

from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.texts.csv_parts import header_of
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.functions.commands import feeds_command
from peerdisco.functions.first_lines import drops_first_line, may_expect_header, treats_lines_alike


def choose_header(
    reader: object, name: str, warn: Callable[[str], None], beginning: bytes
) -> bytes:
    """Return the lines to put before the part `name` of a table. Raises BadRecord.

    `beginning` is the start of the whole table.
    """
    if treats_lines_alike(reader):
        return b""
    header, is_sure = header_of(beginning)
    file = origin_of(name)[0]
    is_expected = may_expect_header(reader, header) or drops_first_line(reader)
    if header and not (is_sure or is_expected):
        raise BadRecord(
            f"{file} is stored in parts, and its first row may be a header or data: "
            f"{header.splitlines()[-1].decode(errors='replace')!r:.100}. If it is a header, which "
            "each part then repeats, drop it with `tail -n +2` or next(file). If it is data, "
            "store the file with `ddfs chunk --reader lines`"
        )
    if header and not is_expected and feeds_command(reader):
        warn(
            f"{file}: each part of this table begins with its header, so the command reads that "
            "once for each task; drop it with `tail -n +2`"
        )
    if not header and is_expected and not drops_first_line(reader):
        warn(
            f"{file}: only the first part of this table has its first row, which is taken for "
            "data; if it is a header, use `csv_reader`, or store the file whole with `ddfs push`"
        )
    return header


def refuse_dropped_line(name: str, dropper: str) -> None:
    """Raise BadRecord if the input `name`, whose first line is dropped, is a file's later part."""
    file, earlier_lines = origin_of(name)
    if earlier_lines:
        raise BadRecord(
            f"{dropper} drops the first line of its input, but line {earlier_lines + 1:,} of "
            f"{file} begins a part without a header, and would be lost. Store the file whole with "
            "`ddfs push`"
        )
