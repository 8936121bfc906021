"""The messages that describe stages, tasks and exports."""
