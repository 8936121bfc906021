"""The targets, names and formats of the files that a job writes."""
