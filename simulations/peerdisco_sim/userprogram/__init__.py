"""Runs a user's whole program on real daemons under faults, and compares the tables that it writes.

Start reading in `experiment.py`. Each *trial* runs the program on a new cluster (`trial.py`). The
program and the nodes report their steps to `supervisor.py`, and wait for its reply. `plan.py` aims
faults at the steps of the first trial, and `striker.py` injects them. `tables.py` reads what a
trial has left behind, `rows.py` compares it, and `report.py` presents the result.
"""
