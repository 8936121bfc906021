"""Reads web archives: `records.py` finds the records, and `bodies.py` decodes HTTP bodies."""
