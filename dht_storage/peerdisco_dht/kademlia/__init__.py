"""Kademlia lookups, which find blobs that are not stored on their usual nodes."""
