"""Keeps the right number of intact copies of every blob on the right nodes.

`repair.py` explains how missing copies are found and sent. `scrub.py` detects corruption.
"""
