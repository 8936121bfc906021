"""Templates and static files, read from the package once per node.

Jinja2 is imported when the first page is rendered, so a node that serves only REST never loads it.
Every value is escaped unless a template says otherwise, and no template does.
"""

import hashlib
import re
from functools import cached_property
from importlib import resources
from typing import TYPE_CHECKING

import msgspec

from peerdisco_common.urls import BLOB, TAG, blob_id, tag_name
from peerdisco_webui import present

if TYPE_CHECKING:
    from jinja2 import Environment

_TYPES = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml", "txt": "text/plain"}
_IMPORT = re.compile(r'^(import\b[^";]*"\./[\w.-]+\.js)"', re.MULTILINE)


class StaticFile(msgspec.Struct, frozen=True):
    """The content and the media type of a script, style sheet or other static file."""

    content: bytes
    content_type: str


class Assets:
    """Loads the web UI's static files and renders its templates."""

    @cached_property
    def static(self) -> dict[str, StaticFile]:
        """The static files, by file name.

        The revision is appended to the `import` URLs in scripts. A browser runs a module once per
        URL, so a script that was imported both with and without the revision would run twice.
        """
        replacement = rf'\1?{self.revision}"'
        return {
            name: StaticFile(
                _IMPORT.sub(replacement, text).encode(), _TYPES[name.rpartition(".")[2]]
            )
            for name, text in _read_folder("static").items()
        }

    @cached_property
    def revision(self) -> str:
        """A hash of all static files. It is part of their URLs, so browsers can cache them."""
        return hashlib.sha256("".join(_read_folder("static").values()).encode()).hexdigest()[:12]

    def render(self, template: str, **context: object) -> str:
        """Render a template with the given values, and return the HTML."""
        return self._environment.get_template(template).render(revision=self.revision, **context)

    @cached_property
    def _environment(self) -> Environment:
        from jinja2 import DictLoader, Environment, StrictUndefined

        environment = Environment(
            loader=DictLoader(_read_folder("templates")),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
        )
        environment.filters.update(present.FILTERS, blob_id=blob_id, tag_name=tag_name)
        environment.globals.update(BLOB=BLOB, TAG=TAG)
        return environment


def _read_folder(folder: str) -> dict[str, str]:
    """Read the files in a folder of this package, and return their text by file name."""
    root = resources.files("peerdisco_webui") / folder
    files = sorted(root.iterdir(), key=lambda file: file.name)
    return {file.name: file.read_text(encoding="utf-8") for file in files if file.is_file()}
