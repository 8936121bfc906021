"""What a job was submitted with, a page of inputs at a time. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from msgspec.structs import replace

from peerdisco.coordination.details.messages import Description, DescriptionRequest
from peerdisco.messages import JobSpec

T = TypeVar("T")


def described(spec: JobSpec | None, request: DescriptionRequest) -> Description:
    """The specification with the requested inputs, and without its other long parts."""
    if spec is None:
        return Description(None)

    def page(values: Sequence[T]) -> tuple[T, ...]:
        return tuple(values[request.first : request.first + request.limit])

    short = replace(
        spec,
        inputs=page(spec.inputs),
        origins=page(spec.origins),
        input_names=page(spec.input_names),
        labels=page(spec.labels),
        splits=(),
        file_groups=(),
        cuts=(),
        traits=(),
        blocks=None if spec.blocks is None else (),
    )
    return Description(short, len(spec.inputs))
