"""Kademlia lookups, which locate a key without the layout, as in `peerdisco dht find`."""
