"""The query planner, which turns a dataset's steps into job stages on the client."""
