"""The layout: the agreed list of storage nodes, from which every node computes the replica sets.

Start with `layout.py`.
"""
