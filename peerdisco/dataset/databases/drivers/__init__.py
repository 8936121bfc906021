"""Checks that values arrive unchanged from the database drivers that build Arrow batches.

result.py     runs a statement, and passes its batches through the checks
checks.py     what all drivers share
duckdb.py, postgres.py, sqlite.py     what is known about each tested driver
"""
