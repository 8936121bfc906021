"""Keeps the right number of intact copies of every blob on the right nodes.

Start with `core.py` and `rules.py`, which `repair.py` drives. `scrub.py` detects corruption.
"""
