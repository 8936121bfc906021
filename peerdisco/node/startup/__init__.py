"""A node as a process: its options, its data directory, its signals."""
