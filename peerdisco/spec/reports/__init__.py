"""What a job reports besides its results, such as counters, errors and times."""
