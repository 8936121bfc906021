"""The locations of the repository's packages."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
PACKAGES = {
    "peerdisco": "peerdisco",
    "peerdisco_common": "common/peerdisco_common",
    "peerdisco_gossip": "gossip/peerdisco_gossip",
    "peerdisco_election": "election/peerdisco_election",
    "peerdisco_dht": "dht_storage/peerdisco_dht",
    "peerdisco_webui": "webui/peerdisco_webui",
    "peerdisco_sim": "simulations/peerdisco_sim",
}
