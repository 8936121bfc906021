"""Measures performance by charging each simulated callback the CPU time that it really uses.

In a run with faults (`campaign/`), callbacks take no virtual time, so an overloaded event loop goes
unnoticed. Here, `meter.py` charges and records the costs, `big_job.py` runs a job on hundreds of
nodes, and `command.py` implements `peerdisco simulate measure`.
"""
