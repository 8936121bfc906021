"""The outputs of finished tasks, kept in DDFS for later jobs. Start with `entries.py`."""
