"""Accesses external storage through fsspec, for inputs, outputs and backups. See `urls.py`."""
