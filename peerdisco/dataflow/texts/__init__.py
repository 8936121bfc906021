"""Texts and CSV tables: compression, encodings, lines and rows."""
