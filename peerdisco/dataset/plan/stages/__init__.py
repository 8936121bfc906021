"""Converts a plan to job stages. Start with `fragments.py`, and then read `lowering.py`."""
