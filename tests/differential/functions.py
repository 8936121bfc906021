"""Functions of the jobs; in a module of their own, so that tasks import no test libraries."""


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
