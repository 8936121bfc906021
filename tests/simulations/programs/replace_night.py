"""Correct: each night replaces the rows of its interval."""

import peerdisco

night = peerdisco.run_interval().contains("created")
orders = peerdisco.read("tag://orders").filter(night)
orders.write("tag://loaded", replace_where=night)
