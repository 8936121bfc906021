"""The tasks of `map` and of an Executor: loading items, calling the function, writing results."""
