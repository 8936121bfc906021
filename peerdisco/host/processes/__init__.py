"""The child processes of a node: workers, exporters, and deployments."""
