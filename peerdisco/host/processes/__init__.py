"""Starts and supervises a node's child processes: workers, exporters and deployments."""
