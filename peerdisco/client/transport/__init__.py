"""HTTP requests that survive the failure of a node: connections, failover and resumption."""
