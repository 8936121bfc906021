"""Records a job's inputs, its items and its key ranges. This module is pure."""

from peerdisco.node.coordination.state.input_list import InputList
from peerdisco.node.coordination.state.log_events import (
    InputsListed,
    InputsResolved,
    ItemsAdded,
    RangesFixed,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.mutations import discard_all_work
from peerdisco.node.coordination.state.transitions.stages import grow_first_stage


def on_resolved(state: JobState, event: InputsResolved) -> None:
    if state.inputs is None:
        state.inputs = event.inputs
        state.input_nodes = event.nodes


def on_listed(state: JobState, event: InputsListed) -> None:
    if state.inputs is not None and not state.lacks_inputs:
        return
    if event.is_first:
        _discard_inputs(state)
    if not isinstance(state.inputs, InputList):
        return
    state.inputs.add(event.data, event.count)
    state.input_nodes += event.nodes
    state.lacks_inputs = not event.is_last
    if state.stages:
        grow_first_stage(state, event.at)
    check_failed_inputs(state)


def _discard_inputs(state: JobState) -> None:
    """Discard an earlier coordinator's incomplete input list, and all work that is based on it.

    The list cannot be continued, because the input tags may have changed in the meantime.
    """
    discard_all_work(state)
    state.inputs = InputList()
    state.input_nodes = ()


def on_items_added(state: JobState, event: ItemsAdded) -> None:
    if state.items is not None:
        state.items.extend(event.first, event.blocks, is_last=event.is_last)


def on_ranges_fixed(state: JobState, event: RangesFixed) -> None:
    if state.sampling.is_active:
        discard_all_work(state)
        state.sampling.ranges = event.url


def check_failed_inputs(state: JobState) -> None:
    """Set the job's fatal error if too many inputs have failed.

    The limit is a fraction, so it is only checked once the input list is complete.
    """
    if state.spec is not None and not state.lacks_inputs and not state.fatal_error:
        inputs = state.inputs or ()
        state.fatal_error = state.failed_inputs.find_error(state.spec, inputs, state.stages)
