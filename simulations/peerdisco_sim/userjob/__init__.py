"""Runs a user's job under faults, to check its results and to measure the cost of failures.

`load.py` loads the job from a file or a test. `reference.py` runs it in one process, and
`workload.py` runs it on a simulated cluster. `trial.py` repeats that for many seeds and compares
the results.
"""
