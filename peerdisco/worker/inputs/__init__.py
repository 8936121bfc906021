"""Reads the inputs of a task, and converts them to the records that its function receives."""
