"""Measures performance in the simulator, using the real CPU time of each callback.

That CPU time is added to the virtual clock.

In a run with faults (`campaign/`), callbacks take no virtual time, so an overloaded event loop goes
unnoticed. Here, `meter.py` charges and records the costs, `big_job.py` runs a job on hundreds of
nodes, and `command.py` implements `peerdisco simulate measure`.
"""
