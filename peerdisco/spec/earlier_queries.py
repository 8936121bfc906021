"""Recognises the jobs of queries that 0.4.0 has planned, whose tasks no later plan has. Pure."""

from __future__ import annotations

from peerdisco.messages import JobSpec
from peerdisco.spec.wire_versions import Feature

DATASET = "a dataset's SQL, types and tables"
"""The trait of the stages of queries."""


def is_earlier_query(spec: JobSpec) -> bool:
    """Whether a program with 0.4.0 has made this job of a dataset."""
    is_query = any(stage == 0 and name == DATASET for stage, name, _ in spec.traits)
    return is_query and spec.wire < Feature.STAGE_INPUTS.since
