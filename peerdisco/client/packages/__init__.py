"""Implements `packages=`: resolves a job's requirements to the `Environment` in its job pack.

Start reading at `submitting.py`, which every job uses. The other modules are imported only for jobs
that have an environment, and `resolving.py` and its helpers only if no resolution is cached.
"""
