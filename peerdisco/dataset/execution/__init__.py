"""Runs the stages of a query: as a job, and in each task."""
