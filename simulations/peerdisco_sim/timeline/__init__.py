"""Renders a run as one web page that shows the nodes' states, the faults and the violations.

`watch.py` samples the nodes while a schedule is replayed; `page.py` writes one HTML file that
needs no server, no network and no other file.
"""
