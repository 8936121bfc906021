"""Garbage collection: deletes blobs that no tag references, and nothing else."""
