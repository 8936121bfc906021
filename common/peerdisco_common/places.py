"""A place in a file, for messages. Pure."""

from __future__ import annotations


def file_place(file: str, line: int, row: int, rows: int = 1) -> str:
    """`line 3,900 of a.csv`, `rows 1 to 50 of b.parquet`, or only the file if both are 0."""
    if line:
        where = f"line {line:,}"
    elif row:
        where = f"rows {row:,} to {row + rows - 1:,}" if rows > 1 else f"row {row:,}"
    else:
        return file
    return f"{where} of {file}" if file else where
