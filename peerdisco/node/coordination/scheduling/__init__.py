"""Decides which task of a job runs on which node, and when. This package is pure.

Start with `core.py`, which explains the coordinator's turn and lists the modules for its steps.
"""
