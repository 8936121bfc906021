"""The works of each system, for `common_parts.session`; `../run.py` says where their files are."""

TABLE_PARTITIONS = 24
"""Of the group-by, for systems that want to be told: one for 128 MB of Parquet."""
