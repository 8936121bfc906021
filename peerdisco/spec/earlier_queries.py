"""Recognises the queries of earlier releases, whose tasks may not fit today's plans. Pure."""

from __future__ import annotations

from peerdisco.messages import JobSpec
from peerdisco.spec.wire_versions import Feature

DATASET = "a dataset's SQL, types and tables"
"""The trait of the stages of queries."""


def is_earlier_query(spec: JobSpec) -> bool:
    """Whether a program with 0.4.0 has made this job of a dataset."""
    return _is_query(spec) and spec.wire < Feature.STAGE_INPUTS.since


def may_be_replanned(spec: JobSpec) -> bool:
    """Return True for a query from before 0.6.0, which was the first to record its plan."""
    return _is_query(spec) and not spec.stages[0].plan


def _is_query(spec: JobSpec) -> bool:
    return any(stage == 0 and name == DATASET for stage, name, _ in spec.traits)
