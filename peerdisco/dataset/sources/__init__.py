"""What a dataset reads: its files and columns on the client, and its rows in a task."""
