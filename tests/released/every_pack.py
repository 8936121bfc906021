"""Builds a job pack of every kind, and prints the names of peerdisco that the packs pickle.

    python every_pack.py > pack_names.txt

The program needs a running node in PEERDISCO, and writes files into the current directory. It has
no imports from the tests, so that it can also run with the source of an earlier release.
"""

import pickletools
import sqlite3
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa
from deltalake import write_deltalake
from pyiceberg.catalog import load_catalog

import peerdisco
from peerdisco import Job, PeerdiscoError, Stage, from_items, jobpack, query, read
from peerdisco.disco.core import Job as DiscoJob
from peerdisco.functions import ready
from peerdisco_common.codec import decode

UNREACHABLE_DATABASE = "postgresql:///shop?host=/nonexistent"


class Model:
    def __call__(self, line, params):
        return []


def find_names(pickle):
    """Yield each `module:name` in a pickle, and in the pickles that are nested in it as bytes."""
    memo, values = [], [None, None]
    for opcode, argument, _ in pickletools.genops(pickle):
        if opcode.name == "MEMOIZE":
            memo.append(values[-1])
        elif opcode.name == "STACK_GLOBAL":
            yield f"{values[-2]}:{values[-1]}"
            values.append(None)
        elif opcode.name != "FRAME":
            values.append(memo[argument] if opcode.name.endswith("BINGET") else argument)
        if isinstance(argument, bytes) and argument.startswith((b"\x80\x04", b"\x80\x05")):
            yield from find_names(argument)


def record_names(names):
    """Add the names in each job pack that is built from now on to a set."""
    build = jobpack.build

    def build_and_record(*arguments, **keywords):
        pack = build(*arguments, **keywords)
        payload = decode(pack[jobpack.parse(pack).payload_offset :], jobpack.Payload)
        names.update(find_names(payload.functions), find_names(payload.params))
        return pack

    jobpack.build = build_and_record


def submit_jobs():
    words = ["raw://word"]
    Job().run(input=words, map=ready.nop_map, combiner=ready.sum_combiner, reduce=ready.sum_reduce)
    Job().run(input=words, map=peerdisco.Command("cat"), reduce=peerdisco.Command("cat"))
    Job().run(input=words, pipeline=[("split", Stage("copy", process=lambda *_: None))])
    DiscoJob().run(input=words, map=lambda line, params: [], reduce=lambda pairs, params: [])


def submit_calls():
    words = ["raw://word"]
    Job().run(input=words, map=peerdisco.per_process(Model), params=peerdisco.shared([1, 2]))
    list(peerdisco.map(abs, [1], rate="100/s", remember="absolute"))
    with peerdisco.Executor() as executor:
        executor.submit(abs, 1).result()


def submit_programs():
    Path("program.py").write_text("print('hello')")
    peerdisco.connect().schedules.add("night", "program.py", cron="@yearly", paused=True)


def submit_datasets():
    Path("orders.csv").write_text("id;day;amount\n1;31.12.2026;1,5\n2;01.02.2026;3\n")
    Path("tags.jsonl").write_text('{"id": 1, "tags": ["new"]}\n')
    write_deltalake("delta", pa.table({"id": [1]}))
    orders, tags = read("orders.csv"), read("tags.jsonl")
    joined = orders.join(tags, "id").unnest("tags").union(orders).distinct().filter("id > 0")
    joined.sample(0.9, seed=1).sort("id").limit(5).collect(single_task=False)
    numbered = orders.repartition(2).with_columns(place="row_number() over ()")
    numbered.rename({"id": "key"}).drop("day").sort("key").collect(single_task=False)
    orders.map(dict).flat_map(lambda row: [row]).map_batches(lambda batch: batch).count()
    read("orders.csv", "files", decompress=False).map(dict, parallel=True).count()
    orders.group_by("id").map_groups(lambda rows: rows).group_by().agg(total="sum(id)").take(1)
    orders.repartition(2).sort("id").write("tag://sorted", single_task=False, partitions=2)
    orders.group_by("id").map_groups(lambda rows: rows).sample(0.9, seed=1).take(1)
    orders.group_by().agg(spread="stddev(id)").take(1)
    orders.select(total="sum(id) over ()").group_by().agg(n="count(distinct total)").take(1)
    ranks = (
        "select id, rank() over (order by amount) from orders where id in (select id from delta)"
    )
    query(ranks, orders=orders, delta=read("delta")).collect()
    orders.collect().to_pandas().to_excel("orders.xlsx", index=False)
    orders.collect().to_pandas().to_feather("orders.arrow")
    read("orders.xlsx", null_values="-").union(read("orders.arrow")).count()
    Path("crawl.warc").write_bytes(b"WARC/1.1\nWARC-Type: resource\nContent-Length: 0\n\n\n\n")
    read("crawl.warc").count()
    orders.write("tag://orders", partition_by="day", mode="append")
    orders.write("tag://orders", mode="upsert", key="id")
    read("tag://orders").write(Path("copy").absolute().as_uri(), "csv")


def submit_iceberg_scan():
    catalog = load_catalog("lake", uri="sqlite:///lake.db", warehouse="lake")
    catalog.create_namespace("shop")
    table = catalog.create_table("shop.orders", pa.schema({"id": "int64"}))
    table.append(pa.table({"id": [1]}))
    read(table).count()


def submit_database_jobs():
    peerdisco.read_sql("select 1 as id", lambda: duckdb.connect(), arrow=True)
    peerdisco.read_sql("select 1 as id", partial(sqlite3.connect, ":memory:")).count()
    peerdisco.connect().secrets.set("SHOP", UNREACHABLE_DATABASE)
    shop = peerdisco.secret("SHOP")
    with suppress(PeerdiscoError):
        peerdisco.read_sql("select 1", shop, retries=0)
    with suppress(PeerdiscoError):
        from_items([{"id": 1}]).write_sql("orders", shop, mode="append", retries=0)


if __name__ == "__main__":
    found = set()
    record_names(found)
    submit_jobs()
    submit_calls()
    submit_programs()
    submit_datasets()
    submit_iceberg_scan()
    submit_database_jobs()
    sys.stdout.writelines(f"{name}\n" for name in sorted(found) if name.startswith("peerdisco"))
