"""The tasks that write a job's output files.

`spec/writing/written_output.py` explains how they work together.
"""
