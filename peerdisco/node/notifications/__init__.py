"""Tells the cluster's webhook about failed schedules and about lost fault tolerance.

Start with `core.py`, which decides what to report, and `outbox.py`, which keeps the messages.
`notifier.py` applies both to the register in `store.py`, and `posting.py` sends the requests.
"""
