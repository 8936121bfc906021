"""The data of DDFS: from files and URLs to blobs and chunks, and from a tag back to a file."""
