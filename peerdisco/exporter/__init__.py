"""The child process that creates a preview or a download, because a daemon never unpickles.

It treats all data as untrusted, and never loads a job's code. It reaches the cluster only through
the messages of `peerdisco/spec/export_messages.py`. Start reading in `__main__.py`.
"""
