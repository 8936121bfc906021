"""Lets tests choose between the two plans of a query: one statement, or stages."""

from unittest.mock import patch


def without_statements():
    """Return a context in which queries keep their stages, also within a single task."""
    from peerdisco.dataset.execution.ways import STATEMENT, Rule

    return patch.object(STATEMENT, "rules", [Rule("of the test", lambda _: True)])


def is_statement(job):
    """Return True if a job has run its query as one statement."""
    return "as one statement" in job.status().stages[0].description
