"""Reports on a job's tasks: pages of individual tasks, and statistics over all of them.

`reader.py` is the entry point on any node, and `live.py` serves its requests on the coordinator.
"""
