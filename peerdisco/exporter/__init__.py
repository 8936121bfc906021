"""The child process that creates a preview or a download of stored data.

It is a separate process because a node's daemon never unpickles data.

It treats all data as untrusted, and never loads a job's code. It reaches the cluster only through
the messages of `peerdisco/spec/messages/export_messages.py`. Start reading in `__main__.py`.
"""
