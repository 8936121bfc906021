"""Tasks that write a job's output; `peerdisco/written_output.py` says how they work together."""
