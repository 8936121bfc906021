"""Implements `peerdisco.map` and `Executor`, which call a function on many items in one job."""
