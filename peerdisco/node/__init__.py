"""The daemon of every machine. Start with `assembly.py`, which connects its components."""
