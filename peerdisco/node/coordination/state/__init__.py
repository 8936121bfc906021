"""A job's replicated state machine: its log events, its state, and views of that state.

Start with `log_events.py`, `state.py` and `transitions/apply.py`. This package is pure.
"""
