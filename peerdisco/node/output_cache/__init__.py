"""Keeps the outputs of finished tasks in DDFS for later jobs. Start reading in `entries.py`."""
