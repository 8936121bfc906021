"""Names of tags as paths, for `ddfs://`: each tag has one path, and each path is one tag's.

Colons are slashes and @ are dots, since tags have neither of these: `logs:2026@csv` is
`logs/2026.csv`. What else no tag may have in its name is escaped, each byte after two @: `b=x` is
`b@@3dx`. A part of a name keeps its @ where dots would mean another tag, or would lead out of the
folder into which the files are copied: `a:@@:b` is `a/@@/b`. A colon beside another one or at an
end stays too, since no file is called nothing: `a::b` is `a/:b`.

All of these forms can be used to open a file, and so can the tag's own name.
"""

from __future__ import annotations

import os
import re

_SLASH = re.compile(r"(?<=[^:]):(?=.)")
_ESCAPES = re.compile(r"(?:@@[0-9a-f]{2})+")
# Of two dots before what would be a byte the first is escaped too: `1..20` is not `1` and a space.
_ESCAPED = re.compile(r"[^A-Za-z0-9_\-@:/.]|\.(?=\.[0-9a-f]{2})")
_TO_TAG = str.maketrans("/.", ":@")
_NO_NAMES = ("", ".", "..")


def tag_of(path: str) -> str:
    """The tag that a path means."""
    return _ESCAPED.sub(_escape, path).translate(_TO_TAG)


def path_of(tag: str) -> str:
    """The path of a tag."""
    return "/".join(map(_file_name, _SLASH.split(tag)))


def _file_name(part: str) -> str:
    """What a part of a tag's name is called as a file: the plainest that is safe."""
    for name in (_ESCAPES.sub(_unescape, part).replace("@", "."), part.replace("@", ".")):
        is_safe = name not in _NO_NAMES and "\0" not in name and os.sep not in name
        if is_safe and tag_of(name) == part:
            return name
    return part


def _escape(character: re.Match[str]) -> str:
    return "".join(f"@@{byte:02x}" for byte in character[0].encode(errors="surrogateescape"))


def _unescape(escapes: re.Match[str]) -> str:
    return bytes.fromhex(escapes[0].replace("@@", "")).decode(errors="surrogateescape")
