"""Validates pipelines and named inputs. `stages.py` must not move, as job packs refer to it."""
