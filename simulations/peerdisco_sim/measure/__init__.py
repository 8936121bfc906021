"""Measuring mode: callbacks of simulated nodes take the CPU time that they actually use.

A run with faults (`campaign/`) lets callbacks take no time, so it never sees a node whose event
loop is too busy. This mode does: `meter.py` charges costs and records them, `big_job.py` runs a job
on hundreds of nodes, `command.py` is `peerdisco simulate measure`.
"""
