"""Runs one schedule or many, and reports the results."""
