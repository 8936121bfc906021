"""The hooks through which the client's requests become steps in the journal of a run.

Every part of the client calls these hooks, and outside a run they only perform the request
(`current.py`). They know nothing of jobs or clusters. `../runs/` implements the journal.
"""
