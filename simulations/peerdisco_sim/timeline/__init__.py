"""A run as one web page: the states of nodes over time, the faults, and the violations.

`watch.py` samples the nodes while a schedule is replayed; `page.py` writes one HTML file that
needs no server, no network and no other file.
"""
