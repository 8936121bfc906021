"""One run of a cluster: its schedule, faults and clients."""
