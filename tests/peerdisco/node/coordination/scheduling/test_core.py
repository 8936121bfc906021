"""What a coordinator decides in one turn."""

import dataclasses
import math
from types import MappingProxyType

import pytest
from msgspec.structs import replace

from peerdisco.messages import WIRE, Input, JobSpec, RunOptions
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.scheduling.eligibility import NodeEligibility
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    EventBatch,
    InputsListed,
    JobEnded,
    JobPhase,
    JobSubmitted,
    NodeLost,
    StageOpened,
)
from peerdisco.node.coordination.state.messages import (
    Heartbeat,
    HeartbeatResponse,
    LiveAttempt,
    TaskReport,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import (
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    Output,
    TaskError,
)
from peerdisco_common.codec import decode, encode
from tests.peerdisco.node.coordination.state.copies import copy_state

pytestmark = pytest.mark.ci

CONFIG = CoordinationConfig()
STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_ALL))
SPEC = JobSpec("j", "me", STAGES, (("raw://a",), ("raw://b",)), 1, "3.11")
ALIVE = ["n0", "n1", "n2"]


class Lead:
    """A core, a replica that commits what it decides, and the time."""

    def __init__(self, *, started=True, config=CONFIG):
        self.now, self.config = 0.0, config
        self.numbers = dict.fromkeys(ALIVE, 0)
        self.state = JobState()
        self.core = self.lead()
        if started:
            self.core.start(SPEC, "b3-pack", 100.0, wire=WIRE)
            self.core.inputs.append(
                [Input(urls) for urls in SPEC.inputs], ["", ""], 100.0, is_last=True
            )

    def lead(self):
        """Begin anew, as the next leader would."""
        draft = copy_state(self.state)
        return CoordinatorCore("j", draft, lambda item: (), self.config, self.now)

    def ask(
        self,
        node,
        slots,
        *,
        running=(),
        done=(),
        failed=MappingProxyType({}),
        session="s",
        live=(),
    ):
        self.numbers[node] += 1
        outcomes = {**{number: outcome(node, number) for number in done}, **failed}
        reports = tuple(TaskReport(*report) for report in outcomes.items())
        request = Heartbeat(
            "j", session, self.numbers[node], slots, running, reports, WIRE, live=live
        )
        assert self.core.queue_heartbeat(node, request, self.now)

    def turn(self, alive=ALIVE, unfit=()):
        turn = self.core.turn(alive, self.now, 100.0 + self.now, NodeEligibility(unfit))
        for event in decode(encode(EventBatch(turn.events)), EventBatch).events:
            apply(self.state, event)
        return turn


def outcome(node, number):
    return Finished((Output(0, f"segment://{node}/{number}", 1, 1),), 1, 1)


def kinds(turn):
    return [type(event).__name__ for event in turn.events]


def names(*events):
    return [event.__name__ for event in events]


def attempts(turn):
    return {a.node: [given.attempt for given in a.response.assignments] for a in turn.responses}


def test_a_new_job_is_submitted_resolved_opened_and_assigned_in_one_commit():
    lead = Lead()
    lead.ask("n0", 2)
    assert kinds(lead.turn()) == names(JobSubmitted, InputsListed, StageOpened, Assigned, Assigned)


def test_work_is_offered_to_all_nodes_that_do_not_know_of_it():
    assert Lead().turn().offers == tuple(ALIVE)


def test_a_small_job_asks_no_more_nodes_than_it_has_tasks_and_a_spare_one():
    lead = Lead()
    many = [f"m{number}" for number in range(20)]
    first = lead.turn(many).offers
    assert len(first) == 3
    assert not lead.turn(many).offers
    lead.now += CONFIG.offer_interval_s  # none of them answers
    again = lead.turn(many).offers
    assert len(again) == 3
    assert not {*first} & {*again}


def test_a_node_that_is_busy_with_other_jobs_gets_few_offers():
    """Regression: with hundreds of jobs, offers once a second kept the nodes from working."""
    lead = Lead()
    offers = 0
    for _ in range(30):
        turn = lead.turn(["n0"])
        offers += len(turn.offers)
        lead.now += CONFIG.offer_interval_s
        if turn.offers:
            lead.ask("n0", 0)
    assert 1 < offers < 5


def test_a_busy_node_that_was_away_is_offered_the_job_at_once():
    """It may have restarted, and know nothing of the job."""
    lead = Lead()
    for _ in range(10):
        lead.turn(["n0", "n1"])
        lead.ask("n0", 0)
        lead.now += CONFIG.offer_interval_s
    lead.turn(["n1"])
    lead.now += CONFIG.offer_interval_s
    assert "n0" in lead.turn(["n0", "n1"]).offers


def test_a_busy_node_makes_room_for_an_offer_to_the_next():
    lead = Lead()
    many = [f"m{number}" for number in range(20)]
    busy = lead.turn(many).offers[0]
    lead.numbers[busy] = 0
    lead.ask(busy, 0)
    assert len(lead.turn(many).offers) == 1


def test_a_node_that_was_never_needed_is_offered_the_backup_of_a_slow_attempt():
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn(["n0"])
    lead.now += CONFIG.scheduler.backup_blind_s
    assert "n1" in lead.turn().offers


@pytest.mark.parametrize(
    ("options", "copies"),
    [
        (RunOptions(), 2),
        (RunOptions(backups=False), 0),
        (RunOptions(gpus=500), 0),
        (RunOptions(gpus=500, backups=True), 2),
    ],
)
def test_slow_attempts_are_duplicated_only_if_backups_are_enabled(options, copies):
    lead = Lead(started=False)
    lead.core.start(replace(SPEC, options=options), "b3-pack", 100.0, wire=WIRE)
    lead.core.inputs.append([Input(urls) for urls in SPEC.inputs], ["", ""], 100.0, is_last=True)
    lead.ask("n0", 2)
    lead.turn()
    lead.now += 100 * CONFIG.scheduler.backup_blind_s
    lead.ask("n0", 0, running=(1, 2))
    lead.ask("n1", 2)
    assert len(attempts(lead.turn())["n1"]) == copies


@pytest.mark.parametrize(
    ("records_per_s", "hangs_at", "backup_at"),
    [(1, math.inf, None), (0.25, math.inf, 5), (1, 0, 5), (1, 10, 23)],
)
def test_a_map_of_a_large_input_gets_a_backup_only_if_it_is_slow(
    records_per_s, hangs_at, backup_at
):
    """The stage's other map has read one record in one second."""
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn()
    for lead.now in range(1, 60):
        if lead.now % CONFIG.keepalive_s == 1:
            read = int(min(lead.now - 0.5, hangs_at) * records_per_s + 0.5)
            live = (LiveAttempt(2, (), None, read),)
            lead.ask("n0", 0, running=(2,), done=(1,) * (lead.now == 1), live=live)
        lead.ask("n1", 1)
        if attempts(lead.turn()).get("n1"):
            break
    assert backup_at == (lead.now if len(lead.state.attempts) > 1 else None)


def test_the_offer_of_a_backup_is_repeated_when_it_is_lost():
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn(["n0"])
    lead.now += CONFIG.scheduler.backup_blind_s
    offered: list[str] = []
    for _ in range(6):
        lead.ask("n0", 0, running=(1, 2))
        offered += lead.turn().offers
        lead.now += CONFIG.offer_interval_s
    assert min(offered.count("n1"), offered.count("n2")) > 1


@pytest.mark.parametrize("leads_anew", [False, True])
def test_an_attempt_that_waited_for_inputs_is_slow_only_long_after_it_has_them(leads_anew):
    lead = Lead(started=False)
    stages = (STAGES[0], StageSpec("reduce", Grouping.GROUP_ALL, concurrent=True))
    lead.core.start(replace(SPEC, stages=stages), "b3-pack", 100.0, wire=WIRE)
    lead.core.inputs.append([Input(urls) for urls in SPEC.inputs], ["", ""], 100.0, is_last=True)
    lead.ask("n0", 2)
    lead.turn()
    lead.ask("n0", 1, done=(1,), running=(2,))
    assert attempts(lead.turn()) == {"n0": [3]}
    if leads_anew:
        lead.core = lead.lead()
    lead.now += 2 * CONFIG.scheduler.backup_blind_s
    lead.ask("n0", 0, done=(2,), running=(3,))
    lead.ask("n1", 1)
    assert attempts(lead.turn()) == {"n0": [], "n1": []}
    lead.now += CONFIG.scheduler.backup_blind_s
    lead.ask("n1", 1)
    assert attempts(lead.turn()) == {"n1": [4]}


def test_tasks_beyond_the_size_limit_of_a_response_come_with_the_next():
    """Regression: a response with many reduces, each listing all its inputs, was too large."""
    lead = Lead(config=dataclasses.replace(CONFIG, answer_inputs_max=1))
    lead.ask("n0", 2)
    first = lead.turn(["n0"])
    assert (attempts(first), first.offers) == ({"n0": [1]}, ("n0",))
    lead.ask("n0", 1, running=(1,))
    assert attempts(lead.turn(["n0"])) == {"n0": [2]}


def test_heartbeats_that_arrive_together_share_the_work_and_the_commit():
    lead = Lead()
    lead.ask("n0", 2)
    lead.ask("n1", 2)
    assert attempts(lead.turn()) == {"n0": [1], "n1": [2]}


def test_the_last_report_of_a_stage_brings_the_next_stage_and_its_first_assignment():
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn()
    lead.ask("n0", 2, done=(1, 2))
    turn = lead.turn()
    assert kinds(turn) == names(AttemptEnded, AttemptEnded, StageOpened, Assigned)
    (assignment,) = turn.responses[0].response.assignments
    assert assignment.stage_name == "reduce"
    assert assignment.final
    assert [item.urls for item in assignment.inputs] == [("segment://n0/1",), ("segment://n0/2",)]


def test_the_last_report_ends_the_job_in_its_own_commit():
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn()
    lead.ask("n0", 1, done=(1, 2))
    lead.turn()
    lead.ask("n0", 1, done=(3,))
    turn = lead.turn()
    assert kinds(turn) == names(AttemptEnded, JobEnded)
    assert turn.responses[0].response == HeartbeatResponse(over=True, complete=(0, 1))
    assert lead.state.phase is JobPhase.READY
    assert lead.state.results == (("segment://n0/3",),)


def test_a_node_keeps_its_report_while_the_commit_is_delayed():
    lead = Lead()
    lead.ask("n0", 1)
    lead.ask("n1", 1)
    lead.turn()
    lead.ask("n0", 0, done=(1,))
    turn = lead.turn()
    assert not turn.events
    assert turn.responses[0].response == HeartbeatResponse(keep=True)
    assert turn.again_at == lead.now + CONFIG.gather_s
    lead.now += CONFIG.gather_s
    assert kinds(lead.turn()) == names(AttemptEnded)
    lead.ask("n0", 0, done=(1,))
    turn = lead.turn()
    assert not turn.events
    assert turn.responses[0].response == HeartbeatResponse()


def test_a_delayed_success_is_committed_with_the_next_event():
    lead = Lead()
    lead.ask("n0", 1)
    lead.ask("n1", 1)
    lead.turn()
    lead.ask("n0", 0, done=(1,))
    lead.turn()
    lead.ask("n1", 0, done=(2,))
    turn = lead.turn()
    assert kinds(turn) == names(AttemptEnded, AttemptEnded, StageOpened)
    assert turn.responses[0].response == HeartbeatResponse(complete=(0,))


def test_a_success_that_was_never_committed_is_taken_by_the_next_leader():
    lead = Lead()
    lead.ask("n0", 1)
    lead.ask("n1", 1)
    lead.turn()
    lead.ask("n0", 0, done=(1,))
    lead.turn()
    lead.core = lead.lead()
    lead.ask("n0", 0, done=(1,))
    lead.ask("n1", 0, done=(2,))
    assert kinds(lead.turn()) == names(AttemptEnded, AttemptEnded, StageOpened)


def test_an_attempt_missing_from_a_heartbeat_is_lost_and_reassigned():
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn()
    lead.ask("n0", 1, running=(2,))
    turn = lead.turn()
    assert kinds(turn) == names(AttemptLost, Assigned)
    assert attempts(turn) == {"n0": [3]}


def with_two_maps_done_on_n0():
    lead = Lead()
    lead.ask("n0", 2)
    lead.turn()
    lead.ask("n0", 0, done=(1, 2))
    lead.turn()
    return lead


def reduce_on(lead, node):
    """The attempt that a node is given when it asks for long enough."""
    lead.ask(node, 1)
    lead.turn()
    lead.now += CONFIG.scheduler.retry_elsewhere_s
    lead.ask(node, 1)
    (given,) = attempts(lead.turn())[node]
    return given


def test_a_bad_link_makes_no_map_run_again():
    """Regression: all maps whose outputs lay behind it did, for each reduce that met it."""
    lead = with_two_maps_done_on_n0()
    cut_off = InputsLost((0, 1), unreached=(0, 1))
    lead.ask("n1", 1, failed={reduce_on(lead, "n1"): cut_off})
    assert attempts(lead.turn()) == {"n1": []}, "others come first"
    assert lead.state.stages[0].complete
    lead.ask("n2", 0, failed={reduce_on(lead, "n2"): cut_off})
    lead.turn()
    assert lead.state.stages[0].done == 0, "no node reaches n0"


def test_outputs_that_the_only_free_node_cannot_reach_are_eventually_recomputed():
    lead = with_two_maps_done_on_n0()
    for _ in range(CONFIG.unreached_max + 1):
        assert lead.state.stages[0].complete
        cut_off = InputsLost((1,), unreached=(1,))
        lead.ask("n1", 0, failed={reduce_on(lead, "n1"): cut_off})
        lead.turn()
    assert [task.done for task in lead.state.stages[0].tasks] == [True, False]


def test_an_older_heartbeat_of_the_same_session_is_ignored():
    lead = Lead()
    lead.ask("n0", 1)
    assert not lead.core.queue_heartbeat("n0", Heartbeat("j", "s", 1, 1), lead.now)
    assert lead.core.queue_heartbeat("n0", Heartbeat("j", "another", 0, 1), lead.now)


def test_attempts_that_somebody_else_finished_are_unwanted():
    lead = Lead()
    lead.ask("n0", 0, running=(7,))
    assert lead.turn().responses[0].response == HeartbeatResponse(unwanted=(7,))


def test_an_unserved_node_is_offered_the_tasks_of_a_dead_node():
    lead = Lead()
    lead.ask("n1", 2)
    lead.turn()
    lead.ask("n2", 1)
    assert attempts(lead.turn()) == {"n2": []}
    turn = lead.turn(["n0", "n2"])
    assert kinds(turn) == names(NodeLost)
    assert "n2" in turn.offers


def test_a_node_that_gossip_calls_dead_gets_work_when_it_is_back():
    """Regression: its attempts were given up as soon as it had them, until the job died of that."""
    lead = Lead()
    lead.turn()
    lead.now += 0.1
    lead.ask("n1", 1)
    assert attempts(lead.turn(["n0"])) == {"n1": []}
    assert "n1" in lead.turn().offers
    lead.ask("n1", 1)
    assert attempts(lead.turn()) == {"n1": [1]}


def test_an_ineligible_node_gets_no_work_but_is_asked_about_its_attempts():
    lead = Lead()
    lead.ask("n1", 1)
    lead.turn()
    lead.now += CONFIG.silence_s
    lead.ask("n2", 1)
    turn = lead.turn(unfit=("n1", "n2"))
    assert attempts(turn) == {"n2": []}
    assert turn.offers == ("n1", "n0")


def test_a_new_leader_asks_at_once_how_the_attempts_are_doing():
    lead = Lead()
    lead.ask("n1", 2)
    lead.turn()
    lead.core = lead.lead()
    assert lead.turn().offers == ("n1",)


def test_a_new_leader_gives_nodes_that_it_has_not_seen_yet_some_time():
    lead = Lead()
    lead.ask("n1", 2)
    lead.turn()
    lead.core = lead.lead()
    turn = lead.turn(["n0"])
    assert kinds(turn) == []
    assert turn.again_at == CONFIG.unseen_grace_s
    lead.now = CONFIG.unseen_grace_s
    assert kinds(lead.turn(["n0"])) == names(NodeLost)


def test_a_node_that_holds_attempts_and_is_silent_is_asked():
    lead = Lead()
    lead.ask("n1", 2)
    lead.turn()
    lead.now = CONFIG.silence_s / 2
    assert lead.turn().offers == ()
    lead.now = CONFIG.silence_s
    assert lead.turn().offers == ("n1",)


def test_a_killed_job_answers_that_it_is_over():
    lead = Lead()
    lead.core.end(JobPhase.KILLED, None, 101.0)
    lead.ask("n0", 2)
    turn = lead.turn()
    assert turn.responses[0].response == HeartbeatResponse(over=True)
    assert turn.again_at is None


def test_a_core_accepts_only_the_first_job_that_it_is_started_with():
    lead = Lead(started=False)
    assert lead.core.inputs.spec_to_list is None
    lead.core.start(SPEC, "b3-pack", 100.0, wire=WIRE)
    assert lead.core.inputs.spec_to_list.inputs == SPEC.inputs
    lead.core.start(SPEC, "b3-other", 100.0)
    lead.turn()
    assert lead.state.pack == "b3-pack"


def exhausted(node):
    message = "the worker ran out of memory"
    return Failed(TaskError(ErrorKind.WORKER_LOST, message, node=node.upper(), out_of_memory=True))


def run_out_of_memory(lead, alive):
    """On which nodes task 0 is tried, when all of them have too little, and how the job ends."""
    tried: list[str] = []
    for _ in range(100):
        lead.now += 1.0
        for node in alive:
            lead.ask(node, 1)
        given = {node: numbers for node, numbers in attempts(lead.turn(alive)).items() if numbers}
        for node, (number,) in given.items():
            if lead.state.attempts[number].task == 0:
                tried.append(node)
                lead.ask(node, 0, failed={number: exhausted(node)})
            else:
                lead.ask(node, 0, done=(number,))
            turn = lead.turn(alive)
            for event in turn.events:
                if isinstance(event, JobEnded):
                    return tried, event
    return tried, None


@pytest.mark.parametrize(
    ("alive", "places"),
    [
        (["n0", "n1", "n2", "n3"], "N0, N1, N2"),
        (["n0", "n1"], "N0 (2 times), N1"),
        (["n0"], "N0 (3 times)"),
    ],
)
def test_a_task_that_needs_more_memory_than_three_nodes_have_ends_the_job(alive, places):
    lead = Lead()
    lead.numbers["n3"] = 0
    tried, end = run_out_of_memory(lead, alive)
    assert 3 == len(tried)
    assert min(3, len(alive)) == len(set(tried)), "another node is tried first"
    assert end is not None
    assert end.error is not None
    assert f"map:0 ran out of memory 3 times, on {places}. " in end.error.message
    assert "--slots" in end.error.message
    assert ("map", 0) == (end.error.stage, end.error.task)
