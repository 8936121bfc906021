"""The one way to what fsspec reaches: inputs, `save`, outputs and backups. Start in `urls.py`."""
