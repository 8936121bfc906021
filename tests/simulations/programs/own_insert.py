"""Mistaken: a restarted program repeats its own insert."""

import audit

import peerdisco

audit.insert(sum(peerdisco.map(abs, [-1, -2, -3])))
