"""Backs up tags to a folder or an object store. Start reading at `backups.py`."""
