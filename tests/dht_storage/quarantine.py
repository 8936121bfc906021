"""The settings and times of the tests of quarantined blobs."""

from dataclasses import replace

from tests.dht_storage.collecting import LEASE_S, TRASH_S
from tests.dht_storage.conftest import CONFIG

QUARANTINE_S = 1000.0
COLLECTED = replace(
    CONFIG,
    lease_s=LEASE_S,
    trash_s=TRASH_S,
    quarantine_s=QUARANTINE_S,
    collection_interval_s=1e9,
    repair_interval_s=QUARANTINE_S / 2,
)
