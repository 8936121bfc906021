"""Parses tag names, and traverses tags that refer to other tags."""
