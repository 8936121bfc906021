"""What `Dataset.write` does on the client. Start with `writing.py`."""
