"""Translation of whole SQL queries to the logical plans of datasets. See `README.md`."""
