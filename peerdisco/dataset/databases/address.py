"""The address of a database: a URL without a password, or a secret that holds a URL."""

import os
import re
from dataclasses import dataclass
from urllib.parse import unquote

from peerdisco.client.errors import BadInput
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.variables import SECRET_NAME, SECRET_NAME_RULE

_SCHEME = re.compile(r"^postgres(ql)?(\+\w+)?://")
_PASSWORD = re.compile(r"://[^/?]*:.*@|(password|secret)\s*=", re.IGNORECASE | re.DOTALL)


class DatabaseUnavailable(PeerdiscoError):
    """The database failed in a way that may not happen again, so the task is retried."""


@dataclass(frozen=True)
class Secret:
    """A reference to a secret, which contains only the secret's name."""

    name: str

    @property
    def variable(self) -> str:
        """The environment variable in which tasks receive the value."""
        return re.sub(r"\W|^(?=\d|PEERDISCO)", "_", self.name)


type Address = str | Secret


def secret(name: str) -> Secret:
    """Refer to a secret that holds a database URL, for `read_sql` and `Dataset.write_sql`.

    Only tasks receive the value. Without a cluster, the value comes from the environment variable
    of the same name.

    Args:
        name: The name under which `peerdisco secret set` has stored the URL.

    Example:
        >>> import peerdisco
        >>> peerdisco.secret("SHOP")
        Secret(name='SHOP')
    """
    if not (isinstance(name, str) and SECRET_NAME.fullmatch(name)):
        raise BadInput(f"secret() takes the name of a secret, not its value: {SECRET_NAME_RULE}")
    return Secret(name)


def check_address(connection: object) -> Address:
    """Validate a PostgreSQL address. The errors never repeat it, as it may contain a password."""
    if isinstance(connection, Secret):
        return connection
    if not (isinstance(connection, str) and _SCHEME.match(connection)):
        raise BadInput(
            "the connection must be a postgresql:// URL, or secret('NAME') for a secret that holds "
            "one. Other databases can only be read: pass read_sql a function that opens a "
            "connection, as in lambda: sqlite3.connect('/data/shop.db')"
        )
    if _PASSWORD.search(connection) or _PASSWORD.search(unquote(connection.partition("?")[2])):
        raise BadInput(
            "the database URL contains a password, and every user of the cluster can read a job. "
            "Store the whole URL with `peerdisco secret set SHOP`, and pass secret('SHOP') instead"
        )
    return connection


def resolve_url(address: Address) -> str:
    """Return the URL of an address within a task, without any SQLAlchemy driver name."""
    url = os.environ[address.variable] if isinstance(address, Secret) else address
    return _SCHEME.sub("postgresql://", url.strip())
