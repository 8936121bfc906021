"""Runs the actions of generated datasets, and reports failing examples."""

from contextlib import contextmanager

import pytest

from peerdisco import BadQuery, JobError

parquet = pytest.importorskip("pyarrow.parquet")


@contextmanager
def reported(chain, seed):
    """Show the program of a failure. The one right refusal is for types that no row shows."""
    try:
        yield chain
    except Exception as error:
        asks = "No row has a value for" in str(error) or "its columns are unknown" in str(error)
        if not (isinstance(error, BadQuery | JobError) and asks and chain.lacks_types):
            error.add_note("\n".join([f"seed={seed}", *chain.program]))
            raise


def act(chain, link, action, folder, options):
    dataset, limit = link.dataset, None
    if action == "count":
        assert len(chain.expected(link)) == dataset.count(**options)
        return
    if action == "collect":
        rows = dataset.collect(**options).to_arrow().to_pylist()
    elif action == "write":
        target = folder / "written"
        dataset.write(target.as_uri() if "peer" in options else target, **options)
        rows = parquet.read_table(target).to_pylist()
    else:
        try:
            rows = dataset.take(limit := chain.random.choice([1, 5, 30]), **options)
        except BadQuery as error:
            if "a sort, which is lost in the window" not in str(error):
                raise
            return
        rows = [{"value": row} for row in rows] if [*link.columns] == ["value"] else rows
    chain.check(link, rows, limit)
