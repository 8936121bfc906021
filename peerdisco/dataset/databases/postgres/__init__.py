"""The code that talks to PostgreSQL. Only tasks import it, so a client needs no driver."""

from importlib.util import find_spec

if not find_spec("psycopg"):
    raise ImportError(
        "PostgreSQL needs psycopg on the nodes: run pip install '.[postgres]' in their clone of "
        "peerdisco, or pass packages=['psycopg[binary]']"
    )
