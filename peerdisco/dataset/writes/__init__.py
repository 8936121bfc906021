"""The client side of `Dataset.write`. The entry point is `writing.py`."""
