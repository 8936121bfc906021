"""Utilities and REST messages that every other package may import.

This package imports none of the others, and holds no cluster state.
"""
