"""The shuffle moves intermediate outputs from the tasks of one stage to those of the next.

A reading task asks each node for its partition of all the outputs on that node at once, instead of
sending one request per output. `messages.py` defines the protocol, `client.py` reads outputs,
`server.py` serves them, and `merging.py` merges tiny outputs so that they take fewer disk reads.
"""
