"""The earlier versions of tags: how they are recorded, read, restored and released."""
