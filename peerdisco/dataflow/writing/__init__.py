"""Writes records and tables as text, CSV, JSON lines or Parquet, for `save` and for tasks alike."""
