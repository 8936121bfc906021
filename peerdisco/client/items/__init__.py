"""A function and many items: `peerdisco.map`, the Executor, and the job that both are."""
