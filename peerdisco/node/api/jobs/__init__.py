"""The REST routes for jobs, their tasks and their outputs."""
