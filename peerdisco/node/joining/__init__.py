"""How a machine becomes a member of a cluster, and keeps its identity."""
