"""REST of blobs, tags and files, and of the upkeep of the storage."""
