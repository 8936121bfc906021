"""Each system's workloads for the volume benchmark. `../run.py` describes their folders."""

from common_parts.trial import usually

TABLE_PARTITIONS = usually(24, trial=2)
"""The group-by's partitions, for systems that need a number: one per 128 MB of Parquet."""
