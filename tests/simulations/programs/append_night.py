"""Correct: a failure after the append holds the schedule."""

import peerdisco

night = peerdisco.run_interval().contains("created")
orders = peerdisco.read("tag://orders").filter(night)
orders.write("tag://loaded", mode="append")
