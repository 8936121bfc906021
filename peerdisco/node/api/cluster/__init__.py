"""REST of the cluster and its nodes."""
