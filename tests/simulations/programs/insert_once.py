"""Correct: the program's own insert is passed to `once`."""

import audit

import peerdisco

peerdisco.once(audit.insert, sum(peerdisco.map(abs, [-1, -2, -3])))
