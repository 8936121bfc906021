"""Blobs: immutable files named by their content, stored on the replica set of their name."""
