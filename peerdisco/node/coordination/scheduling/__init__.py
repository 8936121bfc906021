"""Decides which task of a job runs on which node, and when. Start reading at `core.py`.

This package is pure.
"""
