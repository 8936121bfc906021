"""The root node of a SQL query's plan, which remembers the query's text."""

from dataclasses import dataclass
from typing import Any

from peerdisco.dataset.plan.nodes import Node, walk


@dataclass(frozen=True, eq=False, repr=False)
class QueryRoot(Node):
    """A node that produces the result of a SQL query. Tasks never receive its text.

    Attributes:
        text: The whole script as the user wrote it, without the values of its parameters.
    """

    text: str = ""


def mark_query(node: Node, text: str) -> QueryRoot:
    """Return a copy of a node that remembers the text of its query."""
    fields: dict[str, Any] = vars(node) | {"text": text}
    return QueryRoot(**fields)


def list_query_texts(root: Node) -> list[str]:
    """Return the SQL of the queries in a plan that is not optimized yet, the outermost last."""
    return list(dict.fromkeys(node.text for node in walk(root) if isinstance(node, QueryRoot)))
