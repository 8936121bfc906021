"""The simulator's faults on real daemons: processes, namespaces, file systems of this machine.

The simulator's model of networks and disks may be wrong; here the same schedules hit real ones. A
run starts daemons, keeps clients busy, injects faults, heals everything and compares the
acknowledged data with the stored data. It touches only what it created itself: addresses in its own
network namespaces or on loopback, its own processes, files and mounts; all of them are removed.
Faults that this machine cannot inject are skipped and listed.

Start reading in `execute.py`; `abilities.py` checks the requirements of the faults.
"""
