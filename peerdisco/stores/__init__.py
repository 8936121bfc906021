"""The file systems of fsspec, for inputs, `save`, outputs and backups. Start in `urls.py`."""
