"""The names of tags, and the traversal of tags that refer to other tags."""
