"""Reads and writes that run in the test's process."""

import peerdisco


def read(statement, **options):
    return peerdisco.read_sql(statement, peerdisco.secret("SHOP"), runner="inline", **options)


def rows_of(dataset):
    return list(dataset.collect(runner="inline"))


def write(rows, table="t", **options):
    dataset = rows if isinstance(rows, peerdisco.Dataset) else peerdisco.from_items(rows, tasks=2)
    return dataset.write_sql(table, peerdisco.secret("SHOP"), runner="inline", **options)
