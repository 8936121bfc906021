"""The real `Machine` of a node: its files, SQLite, child processes, hardware and TLS."""
