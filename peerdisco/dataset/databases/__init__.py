"""`read_sql` and `write_sql`: jobs that copy rows between a database and the cluster."""
