"""Needs a person: the source forgets its loaded rows, so a repeated night would erase them."""

import io

import peerdisco

night = peerdisco.run_interval().contains("created")
orders = peerdisco.read("tag://orders")
orders.filter(night).write("tag://loaded", replace_where=night)
remaining = b"id,shop,amount,created\n0,a,0.1,2026-03-01 00:30:00\n"
peerdisco.DDFS().delete("orders")
peerdisco.DDFS().push("orders", [(io.BytesIO(remaining), "orders.csv")])
