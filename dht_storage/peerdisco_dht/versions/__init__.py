"""Keeps the earlier versions of tags, so that they can be read and restored until they expire."""
