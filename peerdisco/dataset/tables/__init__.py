"""Schemas, and conversion between Python rows, Arrow tables and data frames."""
