"""Reads the rows of given keys directly from the Parquet files of a tag, without a job."""
