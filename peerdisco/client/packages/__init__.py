"""`packages=`: from what a job asks for to the `Environment` in its pack.

Start reading in `submitting.py`, which all jobs pass. The other files are imported only by jobs
that have an environment, and `resolving.py` with its helpers only if no resolution is remembered.
"""
