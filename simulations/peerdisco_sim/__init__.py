"""Whole clusters of the real daemon under seeded faults, in a world of their own."""
