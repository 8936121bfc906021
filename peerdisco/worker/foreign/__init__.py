"""Tasks of workers in other languages. Their protocol and packs are in `peerdisco/foreign/`."""
