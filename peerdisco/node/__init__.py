"""The daemon that runs on every machine. Start with `node.py`, which connects its components."""
