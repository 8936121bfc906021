"""Tasks that write a job's output; `spec/written_output.py` says how they work together."""
