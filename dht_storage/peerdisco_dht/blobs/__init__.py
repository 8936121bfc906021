"""Blobs: immutable data, named by its hash and replicated to the nodes that the hash selects.

`blobs.py` is the interface, and `blob_store.py` holds this node's copies. `pins.py` explains how
several owners share one blob.
"""
