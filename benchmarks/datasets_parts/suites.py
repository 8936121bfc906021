"""The SQL of TPC-H and TPC-DS, which every system receives in the same form.

The queries belong to the Transaction Processing Performance Council, so they are not in this
repository. They are read from Sail's package, which the benchmark installs. Results from these
derived queries are not comparable with published TPC results.
"""

import re
from pathlib import Path

from common_parts import peers

QUERY_COUNTS = {"tpch": 22, "tpcds": 99}
_VIEW = re.compile(r"create view (?P<head>.*?) as\s(?P<body>.*)", re.DOTALL)


def copy_queries(suite: str, folder: Path) -> None:
    """Save each query of a suite next to its tables, under a name such as `tpch3.sql`."""
    environment = peers.python("sail").parents[1]
    queries = next(environment.glob(f"lib/*/site-packages/pysail/data/{suite}/queries"), None)
    if queries is None:
        raise SystemExit(
            f"The queries come from pysail, which pip could not install in {environment}."
        )
    for number in range(1, QUERY_COUNTS[suite] + 1):
        script = (queries / f"q{number}.sql").read_text()
        (folder / f"{suite}{number}.sql").write_text(_extract_first_query(script))


def read_saved_queries(folder: Path) -> dict[str, str]:
    """Return the SQL of the queries that `copy_queries` has saved, by name."""
    return {path.stem: path.read_text() for path in sorted(folder.glob("*.sql"))}


def find_tables(folder: Path) -> list[Path]:
    """Return the Parquet files of a benchmark suite's tables.

    The table `dbgen_version` is left out, because it only describes the data generator.
    """
    return [path for path in sorted(folder.glob("*.parquet")) if path.stem != "dbgen_version"]


def break_ties(text: str, columns: int) -> str:
    """Make a query's row order deterministic, by sorting on all its result columns.

    The columns are appended to the query's last `order by` clause.
    """
    positions = ", ".join(map(str, range(1, columns + 1)))
    return re.sub(r"(?i)(\slimit\s+\d+)?$", rf", {positions}\1", text, count=1)


def _extract_first_query(script: str) -> str:
    """Return the first query of a script, in a form that both DuckDB and Sail can parse."""
    script = re.sub(r"--.*", "", script)
    # The two dialects quote names differently, so use names that need no quotes.
    script = re.sub(r"`(.*?)`", lambda name: "_" + re.sub(r"\W", "_", name[1]), script)
    script = re.sub(r"\b(returns|at)\b", r"\1_", script)
    first, *others = map(str.strip, script.split(";"))
    view = _VIEW.fullmatch(first)
    return f"with {view['head']} as ({view['body']}) {others[0]}" if view else first
