"""Prepares a job's inputs: expands its tags, records the inputs in its log, and pins the blobs."""
