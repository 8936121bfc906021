"""All that can happen to the state of a job; begin with `apply.py`. Pure."""
