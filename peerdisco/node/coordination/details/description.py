"""Describes a submitted job's specification, with one page of its inputs at a time.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.details.messages import Description, DescriptionRequest
from peerdisco.spec.inputs.stage_inputs import NO_INPUT


def describe_spec(spec: JobSpec | None, request: DescriptionRequest) -> Description:
    """Return a shortened job specification for display.

    It contains only the requested page of the inputs, and omits the other long fields.
    """
    if spec is None:
        return Description(None)
    numbers: Sequence[int] = range(len(spec.inputs))
    if any(stage.plan for stage in spec.stages):
        numbers = [number for number in numbers if spec.inputs[number] != NO_INPUT]
    shown = numbers[request.first : request.first + request.limit]

    def select_page[T](values: Sequence[T]) -> tuple[T, ...]:
        return tuple(values[number] for number in shown if number < len(values))

    short_spec = replace(
        spec,
        inputs=select_page(spec.inputs),
        origins=select_page(spec.origins),
        input_names=select_page(spec.input_names),
        labels=select_page(spec.labels),
        stages=tuple(replace(stage, prunings=()) for stage in spec.stages),
        splits=(),
        slices=None,
        file_groups=(),
        cuts=(),
        traits=(),
        blocks=None if spec.blocks is None else (),
    )
    return Description(
        spec=short_spec, inputs=len(numbers), placeholders=len(spec.inputs) - len(numbers)
    )
