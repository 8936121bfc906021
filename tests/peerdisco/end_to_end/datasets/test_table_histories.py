"""Random histories of a table, applied to a tag, to a Python model and to a Delta table.

For a longer run, set PEERDISCO_TEST_HISTORIES to the number of histories.
"""

import os
import tempfile
import uuid
from collections import Counter
from dataclasses import dataclass

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("deltalake")

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from peerdisco import DDFS, WriteConflict, from_items, read
from tests.peerdisco.end_to_end.tables import before_commit

HISTORIES = int(os.environ.get("PEERDISCO_TEST_HISTORIES", "4"))
COLUMNS = ("id", "city", "amount")
CONDITIONS = {
    "city = 'Zürich'": lambda row: row["city"] == "Zürich",
    "city is null": lambda row: row["city"] is None,
    "amount > 1": lambda row: (row["amount"] or 0) > 1,
    "id <= 3 and city <> 'Oslo'": lambda row: row["id"] <= 3 and row["city"] == "Zürich",
    "id = 2 or city = 'Oslo'": lambda row: row["id"] == 2 or row["city"] == "Oslo",
}


@dataclass(frozen=True)
class State:
    """The model of one version."""

    columns: tuple
    rows: list

    def __eq__(self, other):
        return (self.columns, self._counts()) == (other.columns, other._counts())

    __hash__ = None

    def _counts(self):
        return Counter(tuple(map(row.get, self.columns)) for row in self.rows)


@dataclass(frozen=True)
class Write:
    kind: str
    drawn: list
    condition: str
    adds_column: bool
    runner: str | None

    def table(self, columns):
        """Return the new rows for a table that has these columns."""
        columns = COLUMNS if self.kind == "replace" else columns
        if self.adds_column and self.kind not in ("delete", "rewrite"):
            columns = (*columns, f"extra{len(columns)}")
        rows = [dict.fromkeys(columns, row["id"]) | row for row in self.drawn]
        if self.kind == "replace_where":
            rows = list(filter(CONDITIONS[self.condition], rows))
        schema = pa.schema({name: "string" if name == "city" else "int64" for name in columns})
        return pa.Table.from_pylist([] if self.kind in ("delete", "rewrite") else rows, schema)

    def apply(self, state, table):
        new = table.to_pylist()
        if self.kind == "replace":
            return State(tuple(table.column_names), new)
        is_removed = {
            "append": lambda row: False,
            "upsert": lambda row: row["id"] in table["id"].to_pylist(),
        }.get(self.kind, CONDITIONS[self.condition])
        kept = [row for row in state.rows if not is_removed(row)]
        return State(tuple(dict.fromkeys([*state.columns, *table.column_names])), kept + new)


ROW = st.fixed_dictionaries(
    {
        "id": st.integers(0, 7),
        "city": st.sampled_from(["Zürich", "Oslo", None]),
        "amount": st.sampled_from([2, 1, 3, None]),
    }
)
ROWS = st.lists(ROW, min_size=1, max_size=4, unique_by=lambda row: row["id"])
WRITES = st.builds(
    Write,
    st.sampled_from(["upsert", "append", "replace_where", "delete", "rewrite", "replace"]),
    ROWS,
    st.sampled_from(list(CONDITIONS)),
    st.sampled_from([False, False, False, True]),
    st.sampled_from(["inline", "inline", None]),
)


class History(RuleBasedStateMachine):
    def __init__(self, cluster):
        super().__init__()
        self.cluster, self.ddfs = cluster, DDFS(cluster)
        self.target = f"tag://history:{uuid.uuid4().hex}"
        self.state, self.versions = State(COLUMNS, []), {}

    @initialize(rows=ROWS, partition_by=st.sampled_from(["city", None]))
    def create(self, rows, partition_by):
        self.partition_by = partition_by
        self.perform(Write("append", rows, "amount > 1", False, "inline"))

    @rule(writes=st.lists(WRITES, min_size=1, max_size=3))
    def write(self, writes):
        for write in writes:
            self.perform(write)

    @rule(data=st.data())
    def revert(self, data):
        versions = list(self.versions)
        self.restore(versions[data.draw(st.integers(0, 100)) % len(versions)])

    @invariant()
    def the_table_equals_the_model(self):
        assert self.state == self.stored()

    def teardown(self):
        for version, state in self.versions.items():
            assert state == self.stored(version), version
        if self.versions:
            listed = {
                event.version for event in self.ddfs.history(self.target).events if event.readable
            }
            assert listed >= set(self.versions)

    def restore(self, version):
        self.ddfs.revert(self.target, version)
        self.record(self.versions[version])

    def perform(self, write):
        table = write.table(self.state.columns)
        self.submit(write, table)
        self.record(write.apply(self.state, table))

    def submit(self, write, table):
        rows = from_items(table, tasks=2, peer=self.cluster)
        options = {"mode": write.kind, "key": "id" if write.kind == "upsert" else None}
        if write.kind in ("replace_where", "delete"):
            options = {"replace_where": write.condition}
        elif write.kind == "rewrite":
            rows = read(self.target, peer=self.cluster).filter(f"({write.condition}) is not true")
            options = {"mode": "replace"}
        options |= {"evolve_schema": write.adds_column, "runner": write.runner}
        rows.write(self.target, partition_by=self.partition_by, **options)

    def record(self, state):
        self.state = state
        assert state == self.versions.setdefault(self.ddfs.get(self.target).version, state)

    def stored(self, version=None):
        rows = read(self.target, version=version, peer=self.cluster).collect(runner="inline")
        return State(tuple(rows.schema.names), list(rows))


class WithTwoWriters(History):
    @rule(slow=WRITES, fast=WRITES)
    def overlap(self, slow, fast):
        """`fast` runs after `slow` has looked at the table, and before it commits."""
        start = self.state
        table = slow.table(start.columns)
        try:
            with before_commit(lambda: self.perform(fast)):
                self.submit(slow, table)
        except WriteConflict:
            must_succeed = slow.kind in ("append", "rewrite") and fast.kind == "append"
            assert slow.kind != "replace"
            assert fast.adds_column or not must_succeed
            return
        serial = [slow.apply(self.state, table)]
        if slow.kind == "rewrite":  # it counts as earlier than the rows that it has not seen
            serial.append(fast.apply(slow.apply(start, table), fast.table(start.columns)))
        found = self.stored()
        assert found in serial
        self.record(found)

    @rule(rows=ROWS)
    def delete_the_tag_and_create_it_again(self, rows):
        self.ddfs.delete(self.target)
        self.state = State(COLUMNS, [])
        self.perform(Write("append", rows, "amount > 1", False, None))


class BesideDelta(History):
    def __init__(self, cluster, folder):
        super().__init__(cluster)
        self.folder, self.delta_versions = tempfile.mkdtemp(dir=folder), {}

    def submit(self, write, table):
        super().submit(write, table)
        options = {"partition_by": self.partition_by, "schema_mode": "merge"}
        if write.kind == "replace":
            write_deltalake(
                self.folder, table, mode="overwrite", **options | {"schema_mode": "overwrite"}
            )
        elif write.kind == "append":
            write_deltalake(self.folder, table, mode="append", **options)
        elif write.kind == "replace_where":
            write_deltalake(
                self.folder, table, mode="overwrite", predicate=write.condition, **options
            )
        elif write.kind == "upsert":
            self.merge(table)
        else:
            DeltaTable(self.folder).delete(write.condition)

    def merge(self, table):
        # Delta updates every stored row of a key, where an upsert leaves one row for the key.
        counts = Counter(row["id"] for row in self.state.rows)
        for key in table["id"].to_pylist():
            if counts[key] > 1:
                DeltaTable(self.folder).delete(f"id = {key}")
        merger = DeltaTable(self.folder).merge(table, "s.id = t.id", "s", "t", merge_schema=True)
        merger.when_matched_update_all().when_not_matched_insert_all().execute()

    def restore(self, version):
        delta = DeltaTable(self.folder)
        if self.delta_versions[version] != delta.version():
            delta.restore(self.delta_versions[version])
        super().restore(version)

    def record(self, state):
        super().record(state)
        delta = DeltaTable(self.folder)
        self.delta_versions[self.ddfs.get(self.target).version] = delta.version()
        table = delta.to_pyarrow_table(engine="datafusion")
        stored = self.stored()
        # Delta's merge may move a partition column.
        assert sorted(table.column_names) == sorted(stored.columns)
        assert State(stored.columns, table.to_pylist()) == stored


SETTINGS = settings(
    max_examples=HISTORIES,
    stateful_step_count=8,
    deadline=None,
    phases=[Phase.generate],
    suppress_health_check=list(HealthCheck),
)


@pytest.mark.slow
@pytest.mark.timeout(100 * HISTORIES)
def test_every_version_equals_the_model(cluster):
    run_state_machine_as_test(lambda: WithTwoWriters(cluster), settings=SETTINGS)


@pytest.mark.slow
@pytest.mark.timeout(100 * HISTORIES)
def test_histories_of_one_writer_equal_those_of_delta_lake(cluster, tmp_path):
    run_state_machine_as_test(lambda: BesideDelta(cluster, tmp_path), settings=SETTINGS)
