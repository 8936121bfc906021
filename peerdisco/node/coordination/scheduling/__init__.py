"""The decisions of a job's coordinator: which task runs where, and when. Pure."""
