"""Appends a delivery to a table, corrects one row, and rewrites the table from itself."""

import sys
import tempfile
from pathlib import Path

import crash_points  # noqa: F401

from peerdisco import from_items, read

table = sys.argv[1]
with tempfile.TemporaryDirectory() as folder:
    delivery = Path(folder, "orders.csv")
    delivery.write_text("id,day,amount\n" + "".join(f"{n},{n % 2},{n}\n" for n in range(10)))
    read(delivery).write(table, "parquet", mode="append", partition_by="day")
if table.startswith("tag://"):
    correction = from_items([{"id": 3, "day": 1, "amount": 300}])
    correction.write(table, "parquet", mode="upsert", key="id", partition_by="day")
else:
    correction = read(table).filter("day = 1").with_columns(amount="if(id = 3, 100, 1) * amount")
    correction.write(table, "parquet", mode="replace_partitions", partition_by="day")
read(table).sample(1.0).filter("id > 0").write(table, "parquet", partition_by="day", mode="replace")
days = from_items([{"day": 0}, {"day": 1}])
print(sorted(row["amount"] for row in read(table).join(days, on="day").collect()))
