"""`SearchPath`: lets a long-lived process import what was installed after its start.

Python looks only once for the user's site folder, for `.pth` files as of editable installations,
and for the folders on PYTHONPATH. The node asks a new interpreter
(`host/processes/installation.py`), and its workers must agree with that.
"""

import importlib
import os
import site
import sys
from pathlib import Path
from typing import ClassVar

from peerdisco.program.distributions import stamp_of


def site_folders() -> list[str]:
    """Return the folders in which installers put libraries, whether or not they exist."""
    of_user = [site.getusersitepackages()] if site.ENABLE_USER_SITE else []
    return [*of_user, *site.getsitepackages()]


class SearchPath:
    """Keeps `sys.path` up to date."""

    _stamps: ClassVar[dict[str, int]] = {}
    """The version of each searched folder at the last refresh. Forked processes inherit them."""

    def __init__(self) -> None:
        self._sites = site_folders()
        SearchPath._stamps = self._current_stamps()
        self._hooks = set(self._current_hooks())

    @classmethod
    def has_changed(cls) -> bool:
        """Return True if anything may have been installed or removed since the last refresh."""
        return any(stamp_of(folder) != stamp for folder, stamp in cls._stamps.items())

    def refresh(self) -> None:
        """Add the folders and `.pth` files that a new interpreter would have to `sys.path`."""
        if (stamps := self._current_stamps()) == self._stamps:
            return
        SearchPath._stamps = stamps
        for number, folder in enumerate(self._sites):
            if folder not in sys.path and os.path.isdir(folder):
                later = (
                    sys.path.index(site_folder)
                    for site_folder in self._sites[number:]
                    if site_folder in sys.path
                )
                sys.path.insert(min(later, default=len(sys.path)), folder)
        for hook in self._current_hooks():
            if hook not in self._hooks:
                self._hooks.add(hook)
                site.addpackage(str(hook.parent), hook.name, None)
        importlib.invalidate_caches()

    def _current_stamps(self) -> dict[str, int]:
        return {folder: stamp_of(folder) for folder in (*self._sites, *sys.path)}

    def _current_hooks(self) -> list[Path]:
        return [file for folder in self._sites for file in sorted(Path(folder).glob("[!.]*.pth"))]
