"""Simulated worlds, for what a whole node cannot be made to do."""

from tests.dht_storage.conftest import world

__all__ = ["world"]
