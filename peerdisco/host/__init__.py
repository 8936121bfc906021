"""The real `Machine` of a node: its files, SQLite, child processes, hardware and TLS.

`peerdisco/machine.py` defines the interfaces, and `machine.py` in this package assembles their
implementations. Clients share a few of the modules, such as `configuration.py` and `uv.py`.
"""
