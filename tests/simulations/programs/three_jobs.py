"""Correct: three queries, of which one appends and one writes to a folder."""

import sys

import peerdisco

orders = peerdisco.read("tag://orders")
orders.filter("amount > 2").write("tag://large", mode="append")
peerdisco.read("tag://large").group_by("shop").agg(total="sum(amount)").write("tag://totals")
orders.write(f"file://{sys.argv[1]}/by_shop", partition_by="shop")
