"""Mistaken: a repeated task repeats its insert."""

import audit

import peerdisco

list(peerdisco.map(audit.insert, [1, 2, 3], backups=False))
