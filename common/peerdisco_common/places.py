"""Describes a position in a file, for error messages.

Pure: it does no I/O and reads no clock.
"""


def file_place(file: str, line: int, row: int, rows: int = 1) -> str:
    """Return a position such as `line 3,900 of a.csv` or `rows 1 to 50 of b.parquet`.

    If both `line` and `row` are 0, return only the file's name.
    """
    if line:
        where = f"line {line:,}"
    elif row:
        where = f"rows {row:,} to {row + rows - 1:,}" if rows > 1 else f"row {row:,}"
    else:
        return file
    return f"{where} of {file}" if file else where
