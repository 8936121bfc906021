"""The workloads that run the saved SQL of a suite on a peerdisco cluster."""

from functools import partial
from pathlib import Path
from typing import Any

from common_parts.session import Work
from datasets_parts.data import count_and_flatten
from datasets_parts.suites import break_ties, find_tables, read_saved_queries

import peerdisco


def build_sql_works(data: Path, peers: str) -> dict[str, Work]:
    """Return three workloads for each saved SQL query, and the workload `was_statement`.

    The first lets the planner choose. The second runs the query by stages. The third also sorts by
    all columns, so that no rows tie. `was_statement` describes the most recent query.
    """
    texts = read_saved_queries(data)
    paths = find_tables(data) if texts else []
    tables = {path.stem: peerdisco.read(path.as_uri(), peer=peers) for path in paths}
    jobs: list[peerdisco.Job] = []

    def whole_query(text: str, memory: str | None = None, **options: Any) -> list[Any]:
        rows = peerdisco.query(text, **tables).collect(memory=memory, **options)
        jobs[:] = rows.jobs
        return count_and_flatten(rows.rows())

    def distributed_query(text: str) -> list[Any]:
        return whole_query(text, single_task=False)

    def untied_query(text: str) -> list[Any]:
        return distributed_query(break_ties(text, len(peerdisco.query(text, **tables).columns)))

    def was_statement() -> list[Any]:
        return ["as one statement" in jobs[-1].status().stages[0].description]

    variants: dict[str, Work] = {
        "": whole_query,
        "_stages": distributed_query,
        "_untied": untied_query,
    }
    works: dict[str, Work] = {
        name + suffix: partial(work, text)
        for name, text in texts.items()
        for suffix, work in variants.items()
    }
    return works | {"was_statement": was_statement}
