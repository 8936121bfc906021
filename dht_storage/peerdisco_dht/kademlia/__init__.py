"""Kademlia lookups over encrypted datagrams, for nodes without the layout."""
