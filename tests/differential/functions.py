"""Functions of the jobs; in a module of their own, so that tasks import no test libraries."""

import csv
import io
import pickle


def itself(entry, params):
    yield entry, None


def carry(entry, params):
    yield 0, entry


def carry_table(batch, params):
    from peerdisco import Columns

    yield Columns(batch)


def unpacked(function, record, params):
    """Call a map with the entry that `carry` has stored."""
    return function(record[1], params)


def dict_rows(file, size, url, params):
    """A reader of the user's own, which takes the first row of its file for the header."""
    return csv.DictReader(io.TextIOWrapper(file, "utf-8", newline=""))


def unpickled(line, params):
    """The records in a line of a shuffle's input."""
    key, value, times = pickle.loads(bytes.fromhex(line))
    for _ in range(times):
        yield key, value


def grouped(records, params):
    """For each key, all its records."""
    groups = {}
    for key, value in records:
        groups.setdefault(key, []).append((key, value))
    return enumerate(groups.values())


def neighbours(records, params):
    """All records of the task, in the order in which they came."""
    yield 0, list(records)
