"""Implements a node's files and its metadata store on the real disk."""
