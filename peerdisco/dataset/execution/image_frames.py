"""Refuses to pickle an image with several frames.

Pillow pickles only the current frame, and the copy then claims to have no others.
"""

import sys
from collections.abc import Iterable, Iterator
from types import FunctionType, ModuleType
from typing import Any

from peerdisco.dataset.plan.sql_steps import Step
from peerdisco.errors import BadQuery
from peerdisco.native import types_of

DEPTH_MAX = 4
"""How many levels of containers and attributes are searched in a row. This also ends cycles."""
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_DEFINITIONS = (type, FunctionType, ModuleType)
"""These are not searched, because they can refer to whole libraries."""


def refuse_lost_frames(rows: Iterable[Any], step: Step) -> Iterator[Any]:
    """Pass on the rows of `step`, and raise BadQuery at an image that has several frames."""
    for row in rows:
        # The step may import Pillow at any row, and other jobs should not pay for a search.
        image_class = getattr(sys.modules.get("PIL.ImageFile"), "ImageFile", None)
        if image_class and any(map(_has_several_frames, _find_instances([row], image_class))):
            raise BadQuery(
                f"the step '{step}' returns an image with several frames or pages, but later steps "
                "would receive only its current frame, because Pillow pickles no others. If one "
                "frame is enough, return image.copy(). Otherwise, pass the file's bytes and open "
                "the image in the step that needs it"
            )
        yield row


def has_open_images(values: Iterable[Any]) -> bool:
    """Return True if values contain an image that pickling would decode or cut to one frame."""
    image_class = getattr(sys.modules.get("PIL.ImageFile"), "ImageFile", None)
    images = _find_instances(list(values), image_class) if image_class else ()
    return any(vars(image).get("fp") or _has_several_frames(image) for image in images)


def _find_instances(values: Any, kind: type, depth: int = DEPTH_MAX) -> Iterator[Any]:
    """Yield the instances of `kind` among `values`, including nested ones."""
    if depth < 0 or _SCALARS.issuperset(types_of(values)):
        return
    for value in values:
        if isinstance(value, kind):
            yield value
        elif isinstance(value, list | tuple):
            yield from _find_instances(list(value), kind, depth - 1)
        elif isinstance(value, dict):
            yield from _find_instances(list(value.values()), kind, depth - 1)
        elif hasattr(value, "__dict__") and not isinstance(value, _DEFINITIONS):
            yield from _find_instances(list(vars(value).values()), kind, depth - 1)


def _has_several_frames(image: Any) -> bool:
    if image.format == "MPO":  # Cameras add a preview or a depth map to an ordinary photo.
        return False
    # A GIF answers by seeking, which would discard the changes that the user has made to it.
    probe = object.__new__(type(image))
    vars(probe).update(vars(image), info=dict(image.info))
    try:
        return bool(getattr(probe, "is_animated", False))
    except Exception:  # The file is closed or damaged, so it may have more frames.
        return True
