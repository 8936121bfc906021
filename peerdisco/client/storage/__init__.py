"""Uploads files and URLs to DDFS as blobs and chunks, and reads tags back as files."""
