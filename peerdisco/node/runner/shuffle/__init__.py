"""The shuffle: a task asks each node once for its part of all outputs there.

`messages.py` has the protocol, `client.py` the reading side, `server.py` the side that holds the
outputs, and `merging.py` what it does about tiny ones.
"""
