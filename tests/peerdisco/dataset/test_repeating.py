"""An append is safe to repeat only if its target can exclude rows from it."""

from dataclasses import replace

import pytest

pytest.importorskip("duckdb")

from peerdisco import Dataset, query, read
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.writes.repeating import is_filtered_by

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("sql", "is_filtered"),
    [
        ("select * from new anti join old using (id)", True),
        ("select * from new where id not in (select id from old)", True),
        ("select * from new where not exists (select 1 from old where old.id = new.id)", True),
        ("select * from new where id > (select max(id) from old)", True),
        ("select new.* from new left join old on new.id = old.id where old.id is null", True),
        ("select * from new except select * from old", True),
        ("select id + (select max(id) from old) as id from new", False),
        ("select id + (select max(id) from old where id > 0) as id from new", False),
        ("select new.* from new left join old on new.id = old.id", False),
        ("select * from new where id > 5", False),
    ],
)
def test_only_a_target_that_selects_rows_makes_an_append_repeatable(tmp_path, sql, is_filtered):
    (path := tmp_path / "ids.csv").write_text("id\n1\n")
    source = next(node.source for node in walk(read(path)._table) if node.source)
    listed = replace(source, listings=[Listing("tag://old", frozenset())])
    tables = {"new": read(path), "old": Dataset(build_node(source.read, source=listed), None)}
    rows = query(sql, **{name: table for name, table in tables.items() if name in sql})
    assert is_filtered_by(rows._table, "tag://old") == is_filtered
