"""Runs the job packs of programs with 0.4.0."""
