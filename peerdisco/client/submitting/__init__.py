"""Holds only `stages.py`, which cannot move to `../jobs/` because job packs name it."""
