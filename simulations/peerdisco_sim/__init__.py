"""Simulates whole clusters of real peerdisco nodes in virtual time, with injected faults.

A random seed determines all faults.
"""
