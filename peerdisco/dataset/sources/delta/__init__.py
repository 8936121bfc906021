"""Delta tables: the client reads the log with `deltalake`, and tasks read the Parquet files."""
