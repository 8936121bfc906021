"""Needs a person: the source forgets rows once they are loaded, so a repeat would erase them."""

import peerdisco

night = peerdisco.run_interval().contains("created")
orders = peerdisco.read("tag://orders").filter(night)
if peerdisco.DDFS().exists("loaded"):
    orders = orders.filter("id > 2")
orders.write("tag://loaded", replace_where=night)
