"""The REST routes for blobs, tags and files, and for administering the storage."""
