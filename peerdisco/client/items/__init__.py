"""Calls of a function on many items: `peerdisco.map`, the Executor, and their kind of job."""
