"""Runs tasks whose workers are written in other languages.

Their protocol and job format are implemented in `peerdisco/foreign/`.
"""
