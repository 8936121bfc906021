"""The part of every node that requests tasks for its slots and starts them. See `agent.py`."""
