"""The driver: runs the groups of one node with a clock, a store and a network."""
