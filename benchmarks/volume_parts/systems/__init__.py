"""The works of each system, for `common_parts.session`; `../run.py` says where their files are."""

from common_parts.trial import usually

TABLE_PARTITIONS = usually(24, trial=2)
"""Of the group-by, for systems that want to be told: one for 128 MB of Parquet."""
