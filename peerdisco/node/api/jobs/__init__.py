"""REST of jobs, their tasks and their outputs."""
