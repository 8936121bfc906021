"""The rules that split, group and skip the inputs of a job."""
