"""Mistaken with --no-hold: the night after a failure counts its orders again."""

import peerdisco

night = peerdisco.run_interval().contains("created")
orders = peerdisco.read("tag://orders").filter(night)
rows = orders.select("shop", "amount")
if peerdisco.DDFS().exists("totals"):
    rows = rows.union(peerdisco.read("tag://totals"))
rows.group_by("shop").agg(amount="sum(amount)").write("tag://totals", mode="replace")
