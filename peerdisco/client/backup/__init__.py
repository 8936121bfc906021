"""Backups of tags in a folder or an object store. Start reading in `backups.py`."""
