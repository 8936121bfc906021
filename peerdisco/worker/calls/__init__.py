"""Calls with limits, in a task. Start with `caller.py`."""
