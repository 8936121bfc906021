"""`apply`: the transition function of a job's state machine. This module is pure.

It uses no clock and no randomness, so the same events produce the same state on every voter.
Repeated and late events are harmless: each attempt number is used once, the first success of a task
wins, and nothing changes after `JobEnded` unless the results are withheld.

The other modules in this package each handle one group of events. `log_events.py` describes the
events, and the package `scheduling/` decides which events happen.
"""

from typing import assert_never

from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    CacheOpened,
    CallsCounted,
    ConsumedReleased,
    CoordinatorElected,
    ForecastMade,
    InputsListed,
    InputsResolved,
    ItemsAdded,
    JobEnded,
    JobRestarted,
    JobSubmitted,
    LinesPrinted,
    LogEvent,
    NodeChecked,
    NodeLost,
    NodesLacking,
    NodesPaused,
    OutputsLost,
    OutputsReleased,
    OutputsSummed,
    RangesFixed,
    ResultsWithheld,
    StageOpened,
    StageRepeated,
    StandbyAdopted,
    StandbyAssigned,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions import attempts, inputs, job, losses, stages


def apply(state: JobState, event: LogEvent) -> None:
    """Apply an event to `state` in place. Late, repeated or impossible events are ignored."""
    if state.ended:
        job.apply_after_end(state, event)
        return
    state.version += 1
    match event:  # The cases are tried in order, so frequent events come first.
        case Assigned():
            attempts.on_assigned(state, event)
        case AttemptEnded():
            attempts.on_ended(state, event)
        case AttemptLost():
            attempts.on_lost(state, event)
        case LinesPrinted():
            attempts.on_printed(state, event)
        case InputsListed():
            inputs.on_listed(state, event)
        case ItemsAdded():
            inputs.on_items_added(state, event)
        case CoordinatorElected():
            job.on_elected(state, event)
        case JobSubmitted():
            job.on_submitted(state, event)
        case InputsResolved():
            inputs.on_resolved(state, event)
        case StageOpened():
            stages.on_opened(state, event)
        case RangesFixed():
            inputs.on_ranges_fixed(state, event)
        case StageRepeated():
            stages.on_repeated(state, event)
        case CacheOpened():
            job.on_cache_opened(state, event)
        case OutputsLost():
            losses.on_outputs_lost(state, event)
        case OutputsReleased():
            losses.on_released(state, event)
        case ConsumedReleased():
            losses.on_consumed_released(state, event)
        case ForecastMade():
            state.history.add_forecast(event.at, event.text)
        case CallsCounted():
            job.on_calls_counted(state, event)
        case OutputsSummed():
            stages.on_summed(state, event)
        case StandbyAssigned():
            attempts.on_standby_assigned(state, event)
        case StandbyAdopted():
            attempts.on_standby_adopted(state, event)
        case NodeLost():
            attempts.on_node_lost(state, event)
        case NodesPaused():
            state.history.add_event(event.at, "", job.ALL_PAUSED)
        case NodesLacking():
            state.lacks = event.texts
            state.history.warn(event.at, event.texts, "")
        case NodeChecked():
            state.history.add_check(event)
        case JobRestarted():
            job.on_restarted(state, event)
        case JobEnded():
            job.on_ended(state, event)
        case ResultsWithheld():
            pass
        case _:
            assert_never(event)
    job.check_bad_records(state)
    job.offer_temporary_results(state, event.at)
