"""Makes a deployed cluster the default, by setting `peer` in the user's configuration file.

The default is set only if the user has chosen none. A file that the user wrote never gets a token,
since it may be shared or under version control.
"""

import os
import re
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from peerdisco.client import resolve
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.errors import PeerdiscoError
from peerdisco.host import configuration

_COMMENT = "# Set by `peerdisco deploy`. Delete these two lines to stop using that cluster."
_LINES = re.compile(rf'^{re.escape(_COMMENT)}\npeer = "(.*)"\n', re.MULTILINE)


def saved() -> str:
    """Return the client string that `peerdisco deploy` saved as the user's default cluster.

    Return "" if none was saved, or if an environment variable overrides the saved default.
    """
    with suppress(OSError):
        if _is_in_effect() and (match := _LINES.search(_file().read_text())):
            return match[1]
    return ""


def adopt(client: str) -> bool:
    """Make a cluster the user's default, or renew its token.

    Return False if that is not possible.
    """
    lines = f'{_COMMENT}\npeer = "{client}"\n'
    if earlier := saved():
        if is_same := _is_same(earlier, client):
            _write(_file(), _LINES.sub(lambda _: lines, _file().read_text()))
        return is_same
    if not _is_in_effect() or os.path.lexists(_file()) or resolve.has_default():
        return False
    _write(_file(), lines)
    return True


def forget_if_gone(client: str) -> bool:
    """Unset the user's default cluster if it is `client`'s cluster and is down.

    Returns True if the default was unset.
    """
    if not (earlier := saved()) or not _is_same(earlier, client):
        return False
    with closing(Session(parse_target(earlier))) as session, suppress(PeerdiscoError):
        try:
            Cluster(session).status()
        except NoCluster:
            if rest := _LINES.sub("", _file().read_text()):
                _write(_file(), rest)
            else:
                _file().unlink()
            return True
    return False


def keep(cluster: str, client: str) -> Path:
    """Save a client string in a file beside the configuration, and return its path."""
    file = _file().with_name(f"cluster-{cluster[:8]}")
    _write(file, f"{client}\n")
    return file


def _is_in_effect() -> bool:
    return not {resolve.VARIABLE, configuration.VARIABLE} & os.environ.keys()


def _is_same(client: str, other: str) -> bool:
    return parse_target(client).fingerprint == parse_target(other).fingerprint


def _file() -> Path:
    return Path(configuration.user_file())


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    # Created with mode 600.
    with tempfile.NamedTemporaryFile("w", dir=file.parent, delete=False) as new:
        new.write(text)
    os.replace(new.name, file)
