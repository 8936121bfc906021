"""Garbage collection of unused blobs, and of the tombstones of deleted registers.

Read `rules.py` first, which explains when a blob may be deleted, with an example.

    collector.py             coordinates one mark-and-sweep run over the cluster
    marker.py                reads the registers, and reports the blobs that they reference
    participant.py           receives those reports, and sweeps this node's blobs
    tombstone_collector.py   coordinates the removal of tombstones
    tombstones.py            marks and removes this node's tombstones
"""
