"""Kademlia lookups, which find the blobs that are not on their replica sets."""
