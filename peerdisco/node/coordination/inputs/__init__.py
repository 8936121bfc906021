"""What a job reads: resolving its tags, listing the result in its log, and pinning the blobs."""
