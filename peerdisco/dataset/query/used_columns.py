"""Infers only those columns of a JSON table that a query uses.

A job has to infer a JSON table's types before DuckDB can bind the query. That job skips the keys
that the query does not mention. In a trial plan, one placeholder column stands for all of them. If
that plan reads the placeholder, for example to break ties, all columns are inferred after all.
"""

from collections.abc import Callable

from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.rules.optimizer import prune_columns
from peerdisco.dataset.query.catalog import OTHER_COLUMNS, Catalog
from peerdisco.dataset.query.folder_columns import list_mentioned_names
from peerdisco.dataset.query.grammar import walk_syntax
from peerdisco.dataset.query.script import Script
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sql.bare_names import may_have_bare_names
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.tables.schemas import is_wanted
from peerdisco.errors import BadQuery


def plan_on_used_columns(script: Script, catalog: Catalog, plan: Callable[[], Node]) -> Node:
    """Return the result of `plan`, which translates the script with the tables of `catalog`."""
    trees = [statement.tree for statement in script.statements]
    has_bare_names = any(may_have_bare_names(each.text, each.tree) for each in script.statements)
    if has_bare_names or any(map(_finds_columns, walk_syntax(trees))):
        return plan()
    catalog.used_names = list_mentioned_names(trees)
    try:
        trial = plan()
        if not catalog.narrowed:
            return trial
        reads = (node for node in walk(prune_columns(trial)) if is_json(node.source))
        needs_others = any(is_wanted(OTHER_COLUMNS, read.wanted) for read in reads)
    except BadQuery:
        if not catalog.narrowed:
            raise
        needs_others = True  # The error should suggest names from all columns.
    catalog.end_trial(needs_others=needs_others)
    return plan()


def _finds_columns(part: Tree) -> bool:
    """Return True for syntax that selects columns by pattern, by position or by omission."""
    takes_all = part.get("class") == "STAR" or part.get("type") == "PIVOT"
    return takes_all or part.get("ref_type") == "NATURAL" or bool(part.get("column_name_alias"))
