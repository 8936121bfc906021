"""Mistaken: the program advances its own watermark before it has loaded the rows."""

import peerdisco

ddfs = peerdisco.DDFS()
start = ddfs.attrs("orders").get("loaded_until", "2026-01-01")
end = f"{peerdisco.run_time():%Y-%m-%d}"
ddfs.setattr("orders", "loaded_until", end)
orders = peerdisco.read("tag://orders").filter(f"created >= '{start}' and created < '{end}'")
orders.write("tag://loaded", mode="append")
