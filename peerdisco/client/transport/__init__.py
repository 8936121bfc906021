"""HTTP requests that survive node failures: connections, failover and resumed transfers."""
