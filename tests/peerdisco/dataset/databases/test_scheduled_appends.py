"""A failed run holds its schedule only if its append to PostgreSQL could be doubled."""

from datetime import UTC, datetime

import pytest

import peerdisco
from peerdisco.client.errors import PeerdiscoError, Refused
from peerdisco.dataset.databases.lineage import list_read_tables

PROGRAM = """
import sys, peerdisco
SHOP = peerdisco.secret("SHOP")
peerdisco.run_interval()
rows = peerdisco.from_items([{"id": int(sys.argv[2])}], tasks=1)
if sys.argv[1] == "anti":
    rows = rows.join(peerdisco.read_sql("select id from orders", SHOP), "id", how="anti")
rows.write_sql("orders", SHOP, mode="append")
sys.exit("the mail server is down")
"""


@pytest.mark.slow
def test_only_a_committed_plain_append_holds_its_schedule(nodes, database, tmp_path):
    cluster = peerdisco.connect(nodes[0].address)
    cluster.secrets.set("SHOP", database.url)
    database.run("create table orders (id bigint check (id > 0))")
    (program := tmp_path / "load.py").write_text(PROGRAM)

    def fail(*arguments, **options):
        options |= {"cron": "0 0 29 2 *", "replace": True}
        cluster.schedules.add("load", program, arguments, **options)
        with pytest.raises(PeerdiscoError, match="did not succeed"):
            cluster.schedules.trigger("load", wait=True)
        return cluster.schedules.show("load")

    try:
        refused = fail("plain", "-1")
        assert (refused.state, "check constraint" in refused.error) == ("failed", True)
        assert fail("anti", "1").state == "failed"
        assert "could double the rows that orders already has" in fail("plain", "2").error
        assert fail("plain", "2", since=datetime(2026, 1, 1, tzinfo=UTC)).held_run.tables == (
            "orders",
        )
        with pytest.raises(Refused, match=r"orders is in a database.*Nothing was changed"):
            cluster.schedules.resolve("load", "undo")
        assert database.run("select id from orders order by id") == [(1,), (2,)]
    finally:
        cluster.schedules.remove("load")
        cluster.secrets.remove("SHOP")


REWRITES = """
import os, sys, peerdisco, psycopg
SHOP = peerdisco.secret("SHOP")
peerdisco.run_interval()
rows = peerdisco.read_sql("select n + 1 as n from latest, staging.orders", SHOP)
peerdisco.read_sql("select to_regclass('fresh')::text", SHOP)
peerdisco.read_sql("table counts", lambda: psycopg.connect(os.environ["SHOP"]), secrets=["SHOP"])
for table in ("public.totals", "orders", "fresh", "counts"):
    rows.write_sql(table, SHOP, mode="replace")
sys.exit("the mail server is down")
"""


@pytest.mark.ci
@pytest.mark.slow
def test_replacing_a_table_that_was_read_holds_the_schedule(nodes, database, tmp_path):
    cluster = peerdisco.connect(nodes[0].address)
    cluster.secrets.set("SHOP", database.url)
    for table in ("totals", "orders", "counts"):
        database.run(f"create table {table} as select 1 as n")
    database.run("create view latest as table totals")
    database.run("create schema staging create table orders (id int)")
    (program := tmp_path / "load.py").write_text(REWRITES)
    cluster.schedules.add("totals", program, cron="0 0 29 2 *")
    try:
        with pytest.raises(PeerdiscoError, match="mail server"):
            cluster.schedules.trigger("totals", wait=True)
        tables = cluster.schedules.show("totals").held_run.tables
        assert tables == ("public.totals", "fresh", "counts")
    finally:
        cluster.schedules.remove("totals")
        cluster.secrets.remove("SHOP")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("statement", "reads_orders"),
    [
        ("select id from orders", True),
        ('SELECT * FROM new n LEFT JOIN\n  "orders" o USING (id)', True),
        ("select * from new where id not in (select id from ORDERS)", True),
        ("select * from staging.orders", False),
        ("select * from orders_new", False),
        ("select * from orders.items", False),
        ('select * from "Orders"', False),
        ("select * from orders(5)", False),
        ("select orders from daily -- from orders", False),
        ("select 'copied from orders' from new", False),
        ("select * from daily where total is distinct from orders", False),
        ("with orders as (select * from new) select * from orders", False),
    ],
)
def test_a_table_counts_as_read_only_if_a_statement_plainly_names_it(statement, reads_orders):
    (orders,) = list_read_tables("shop", "select * from orders")
    assert (orders in list_read_tables("shop", statement)) == reads_orders
    assert orders not in list_read_tables("warehouse", statement)
