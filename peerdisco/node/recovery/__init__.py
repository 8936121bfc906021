"""Protects a cluster after disasters: restored disks, and machines that are lost for good.

`rollback.py` stops a node whose data directory is outdated, using the rules in `counters.py`.
`recovery.py` continues a cluster without its lost nodes, using the reports from `survivors.py`.
`probes.py` finds a disk that takes no writes, and a node whose TCP is blocked.
"""
