"""Columns and their types, and rows as objects, tables and frames."""
