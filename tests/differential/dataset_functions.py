"""The Python steps of random datasets; `chains.py` has the SQL that equals each."""

import time

from peerdisco.functions import this_host


def _cell(row, name, is_bare):
    """Items, JSON and what functions return are passed on as they are, not as rows of a table."""
    return row.get(name) if not is_bare or (isinstance(row, dict) and {*row} <= {name}) else row


def same(given):
    return given


def has_value(name, is_bare, row):
    return _cell(row, name, is_bare) is not None


def twice_or_never(name, is_bare, row):
    if has_value(name, is_bare, row):
        yield from (row, row)


def drifted(row):
    """Equal values in other types: nulls are left out, and whole numbers are integers."""
    return {
        name: int(value) if isinstance(value, float) and value.is_integer() and value else value
        for name, value in row.items()
        if value is not None
    }


def each_drifted(table):
    return [drifted(row) for row in table.to_pylist()]


def with_size(name, group):
    return group.append_column(name, [[len(group)] * len(group)])


def at_gate(folder, group):
    (folder / f"reached-{this_host()}").touch()
    while not (folder / "open").exists():
        time.sleep(0.05)
    return group
