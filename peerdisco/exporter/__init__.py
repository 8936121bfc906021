"""The process that makes a preview or a download for a node, since a daemon never unpickles.

It reads without trust, and never loads a job's code. It knows the cluster only through the
messages of `peerdisco/spec/export_messages.py`. Start reading in `__main__.py`.
"""
