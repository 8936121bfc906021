"""Accounting for disk space: what nodes and tags use, and how full disks and quotas limit it."""
