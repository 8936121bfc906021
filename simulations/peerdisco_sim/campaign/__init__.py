"""Runs one or many simulations, each described by a fault schedule, and reports the results."""
