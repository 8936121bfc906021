"""Whole programs that run on the cluster, and continue after the loss of their node.

A *run* is a job with one task (`run.py`). That task starts the program in a child process and
stores its output and its files (`launcher.py`). The program records its requests to the cluster in
a journal, and a restarted program replays them (`journal.py`).

Stored schedules and job packs name `launcher.py`, `fenced_log.py`, `interval.py` and `once.py` in
their pickles, so these modules must not move.
"""
