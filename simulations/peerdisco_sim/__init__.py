"""Test your own program, or a whole cluster, under failures.

This package simulates clusters of real peerdisco nodes in virtual time. A random seed determines
all faults.
"""
