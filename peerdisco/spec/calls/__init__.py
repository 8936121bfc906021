"""The limits, options and stored results of the calls of a user's function."""
