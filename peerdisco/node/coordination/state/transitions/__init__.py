"""The pure functions that apply log events to a job's state. Start reading at `apply.py`."""
