"""Makes a machine a member of a cluster, and maintains its identity across restarts."""
