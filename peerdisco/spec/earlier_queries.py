"""Recognizes dataset queries from earlier releases, whose plans may differ from current ones.

The tasks of such a query may not match the plan that this release would make. Pure: it does no I/O
and reads no clock.
"""

from __future__ import annotations

from peerdisco.messages import JobSpec
from peerdisco.spec.wire_versions import Feature

DATASET = "a dataset's SQL, types and tables"
"""The trait of the stages of queries."""
OF_READ_OPTIONS = -3
"""The stage number of the traits that hash the options of `read` for each input of a query.

Jobs before 0.7.0 have none.
"""
PLANNER = -4, "planner", "0.10"
"""The trait of the queries that were planned by the current rules.

The hash of each stage covers the previous stage's hash, and the steps that are new in this stage.
"""
CHAINED_PLANNERS = {PLANNER, (-4, "planner", "0.9")}
"""The planners with such hashes. In 0.9.0, `take` did not keep the order of rows that tie."""
UNCHAINED_PLANNER = -4, "planner", "0.8"
"""The rules of 0.9.0, but each hash covers all steps of its stage, which takes longer."""


def is_earlier_query(spec: JobSpec) -> bool:
    """Return True if the job is a dataset query that was submitted by release 0.4.0."""
    return _is_query(spec) and spec.wire < Feature.STAGE_INPUTS.since


def may_be_replanned(spec: JobSpec) -> bool:
    """Return True if the job is a query that was planned by a release before 0.7.0.

    The planner of those releases had other rules.
    """
    return _is_query(spec) and all(stage != OF_READ_OPTIONS for stage, _, _ in spec.traits)


def has_other_planner(spec: JobSpec) -> bool:
    """Return True if the job is a query that this release may plan differently."""
    return _is_query(spec) and PLANNER not in spec.traits


def _is_query(spec: JobSpec) -> bool:
    return any(stage == 0 and name == DATASET for stage, name, _ in spec.traits)
