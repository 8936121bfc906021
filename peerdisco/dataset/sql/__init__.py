"""Parsing, validation and evaluation of SQL expressions with DuckDB."""
