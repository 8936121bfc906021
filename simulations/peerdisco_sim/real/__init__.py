"""Injects the simulator's faults into real daemons on this machine.

The simulator's models of networks and disks may be wrong, so the same schedules can also run
against real ones. A run starts daemons, keeps clients busy, injects faults, repairs everything, and
compares the acknowledged data with the stored data. It touches only what it has created: addresses
in its own network namespaces or on loopback, and its own processes, files and mounts. It removes
all of them afterwards. Faults that this machine cannot inject are skipped and listed.

Start reading in `execute.py`. `abilities.py` checks which faults this machine supports.
"""
