"""Starts a node as a process: checks its options, locks its data directory, handles signals."""
