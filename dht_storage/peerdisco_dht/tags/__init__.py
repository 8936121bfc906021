"""Tags: named lists of URLs, which are the only mutable data in the file system.

`tags.py` is the interface, `messages.py` explains how a tag is stored, and `head.py` changes it.
"""
