"""Each rule is silent for what may happen and speaks up for what must not."""

import itertools

import pytest

from peerdisco_common.rest.jobs import ErrorView
from peerdisco_dht import TAG_OWNER
from peerdisco_gossip import MemberState
from peerdisco_sim.rules.blobs import BlobRules
from peerdisco_sim.rules.jobs import (
    ATTEMPTS_MAX,
    COPIES_MAX,
    LATE_START_S_MAX,
    STORM_ATTEMPTS,
    STORM_S,
    JobRules,
)
from peerdisco_sim.rules.lookups import Trail, describe_lookup_error, hops_max
from peerdisco_sim.rules.membership import Belief, MembershipRules, RetransmitRules
from peerdisco_sim.rules.raft import TERMS_MAX, LogEntry, Members, RaftRules
from peerdisco_sim.rules.registers import AcceptorRules
from peerdisco_sim.rules.traffic import CopyLimit, RateLimit
from peerdisco_sim.run.excuses import hides_data, is_excused
from peerdisco_sim.world.recorder import TimedEvent

pytestmark = pytest.mark.quick


class Verdicts:
    """What was complained about."""

    def __init__(self):
        self.rules: list[str] = []

    def __call__(self, rule, detail, node):
        assert detail
        del node
        self.rules.append(rule)

    def taken(self):
        """The complaints so far, once each; forgets them."""
        rules, self.rules = list(dict.fromkeys(self.rules)), []
        return rules


# -- Raft -------------------------------------------------------------------------------------


def item(term, data=b"x"):
    return LogEntry(term, 0, data)


THREE = Members(("a", "b", "c"))


def elected(rules, term, node, *voters):
    rules.campaigned("g", node, term)
    for voter in (node, *voters):
        rules.voted("g", voter, term, node)
    rules.led("g", node, term, 9, lambda index: None)


def test_raft_healthy_history_passes():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.reconfigured("g", THREE)
    elected(rules, 1, "a", "b")
    rules.sent("g", "a", 1)
    for node in "abc":
        rules.wrote("g", node, 1, item(1), 0)
        assert rules.applied("g", node, 1, item(1)) == (node == "a")
        rules.observed("g", node, 1, 1)
    rules.committed("g", "a", 1, [THREE], ["a", "c"])
    rules.recovered("g", "a", 1, 0)
    rules.snapshotted("g", "a", 1, 1, b"s")
    rules.snapshotted("g", "b", 1, 1, b"s")
    elected(rules, 2, "b", "c")
    assert verdicts.taken() == []
    assert (len(rules.group("g").leaders), rules.group("g").top) == (2, 1)


def test_raft_two_leaders_of_one_term_are_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    elected(rules, 3, "a", "b")
    rules.led("g", "c", 3, 9, lambda index: None)
    assert verdicts.taken() == ["R1 two leaders"]


def test_raft_unequal_logs_are_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.wrote("g", "a", 5, item(2, b"one"), 1)
    rules.wrote("g", "b", 5, item(2, b"other"), 1)
    assert verdicts.taken() == ["R2 log matching"]
    rules.wrote("g", "b", 6, item(2), 2)
    rules.wrote("g", "c", 6, item(2), 1)
    assert verdicts.taken() == ["R2 log matching"]


def test_raft_a_committed_entry_that_gets_lost_is_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.applied("g", "a", 1, item(1))
    rules.applied("g", "a", 2, item(1))
    rules.led("g", "b", 2, 1, lambda index: 1)
    assert verdicts.taken() == ["R3 committed entry lost"]
    rules.led("g", "c", 3, 2, lambda index: 2)
    assert verdicts.taken() == ["R3 committed entry lost"]


def test_raft_a_leader_of_an_older_term_may_lack_what_a_later_one_has_committed():
    """Its votes were on their way when others elected again: it finds out before it commits."""
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.led("g", "a", 4, 0, lambda index: None)
    rules.applied("g", "a", 1, item(4))
    rules.led("g", "b", 3, 0, lambda index: None)
    assert verdicts.taken() == []


def test_raft_a_commit_before_a_quorum_has_it_on_disk_is_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.committed("g", "a", 1, [THREE], ["a"])
    assert verdicts.taken() == ["R3 committed before durable"]
    rules.forgotten("g", "b", 6)
    rules.committed("g", "a", 6, [THREE], ["a"])
    assert verdicts.taken() == [], "it had the entry when it left"
    rules.recovered("g", "b", 0, 0)
    rules.committed("g", "a", 6, [THREE], ["a"])
    assert verdicts.taken() == ["R3 committed before durable"], "it has come back without it"
    rules.forgotten("g", "b", 6)
    rules.committed("g", "a", 7, [THREE], ["a"])
    assert verdicts.taken() == ["R3 committed before durable"]
    joint = Members(("a", "b", "c"), ("c", "d", "e"))
    rules.committed("g", "a", 1, [joint], ["a", "b", "c"])
    assert verdicts.taken() == ["R3 committed before durable"]
    rules.committed("g", "a", 1, [joint], ["a", "c", "d"])
    assert verdicts.taken() == []


def test_raft_different_states_are_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.applied("g", "a", 1, item(1))
    rules.applied("g", "b", 1, item(2))
    assert verdicts.taken() == ["R4 applied differently"]
    rules.applied("g", "a", 3, item(1))
    assert verdicts.taken() == ["R4 gap"]
    rules.snapshotted("g", "a", 1, 1, b"s")
    rules.snapshotted("g", "b", 1, 1, b"t")
    assert verdicts.taken() == ["R4 states differ"]


def test_raft_forgotten_promises_are_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.campaigned("g", "b", 4)
    rules.voted("g", "a", 4, "b")
    rules.voted("g", "a", 4, "c")
    assert verdicts.taken() == ["R5 voted twice"]
    rules.sent("g", "a", 4)
    rules.recovered("g", "a", 3, 0)
    assert verdicts.taken() == ["R5 term forgotten"]
    rules.sent("g", "a", 9)
    assert verdicts.taken() == ["R5 term without candidate"]
    rules.observed("g", "b", 4, 7)
    rules.observed("g", "b", 3, 7)
    assert verdicts.taken() == ["R5 term went back"]
    rules.observed("g", "b", 4, 6)
    assert verdicts.taken() == ["R6 commit went back"]
    rules.forgotten("g", "a")
    rules.recovered("g", "a", 0, 0)
    assert verdicts.taken() == []


def test_raft_an_election_that_another_quorum_could_ignore_is_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.reconfigured("g", Members(("a", "b", "c", "d", "e")))
    elected(rules, 2, "a", "b")
    assert verdicts.taken() == ["R9 disjoint quorums"]
    elected(rules, 3, "a", "b", "c")
    assert verdicts.taken() == []


def test_raft_elections_that_never_end_are_noticed():
    verdicts = Verdicts()
    rules = RaftRules(verdicts)
    rules.applied("g", "a", 1, item(7))
    for term in range(8, 8 + TERMS_MAX):
        rules.campaigned("g", "b", term)
    assert verdicts.taken() == []
    rules.campaigned("g", "b", 8 + TERMS_MAX)
    assert verdicts.taken() == ["R10 elections without end"]
    rules.applied("g", "a", 2, item(8 + TERMS_MAX))
    rules.campaigned("g", "b", 9 + TERMS_MAX)
    assert verdicts.taken() == []


# -- membership -------------------------------------------------------------------------------

ALIVE, SUSPECT, DEAD, LEFT = Belief


def test_membership_beliefs_match_the_member_states():
    assert {each.name: each.value for each in Belief} == {
        each.name: each.value for each in MemberState
    }


def test_membership_a_crash_and_a_return_are_fine():
    verdicts = Verdicts()
    rules = MembershipRules(verdicts)
    for node in "ab":
        rules.born(node, 1)
    rules.met("a", "b", (1, 0))
    rules.believed("a", "b", (ALIVE, (1, 0)), (SUSPECT, (1, 0)))
    rules.raised("b", (1, 1))
    rules.believed("a", "b", (SUSPECT, (1, 0)), (ALIVE, (1, 1)))
    rules.believed("a", "b", (ALIVE, (1, 1)), (DEAD, (1, 1)))
    rules.born("b", 2)
    rules.believed("a", "b", (DEAD, (1, 1)), (ALIVE, (2, 0)))
    assert verdicts.taken() == []


def test_membership_wrong_incarnation_numbers_are_noticed():
    verdicts = Verdicts()
    rules = MembershipRules(verdicts)
    rules.born("b", 3)
    rules.raised("b", (3, 4))
    rules.born("b", 3)
    assert verdicts.taken() == ["M4 numbers reused"]
    rules.born("b", 5)
    rules.raised("b", (4, 9))
    assert verdicts.taken() == ["M4 numbers went back"]
    rules.believed("a", "b", (ALIVE, (5, 0)), (ALIVE, (5, 7)))
    assert verdicts.taken() == ["M4 raised by another"]
    rules.believed("a", "b", (ALIVE, (5, 0)), (SUSPECT, (4, 0)))
    assert verdicts.taken() == ["M4 numbers went back"]


def test_membership_dead_members_that_return_and_unknown_nodes_are_noticed():
    verdicts = Verdicts()
    rules = MembershipRules(verdicts)
    rules.born("b", 1)
    rules.believed("a", "b", (DEAD, (1, 0)), (ALIVE, (1, 0)))
    assert verdicts.taken() == ["M5 resurrection"]
    rules.believed("a", "b", (LEFT, (1, 0)), (SUSPECT, (1, 0)))
    assert verdicts.taken() == ["M5 resurrection"]
    rules.met("a", "z", (1, 0))
    assert verdicts.taken() == ["M7 unknown node"]


def test_membership_gossip_without_end_is_noticed():
    verdicts = Verdicts()
    rules = RetransmitRules(verdicts, "a")
    rules.put(b"news")
    for _ in range(3):
        rules.took([b"news"], 3)
    rules.put(b"news")
    rules.took([b"news", b"from before"], 3)
    assert verdicts.taken() == []
    for _ in range(3):
        rules.took([b"news"], 3)
    assert verdicts.taken() == ["M6 sent too often"]


# -- traffic ----------------------------------------------------------------------------------


def test_traffic_storms_are_noticed_and_busy_hours_are_not():
    verdicts = Verdicts()
    rate = RateLimit(verdicts, "too much", 10.0)
    for step in range(200):
        rate.add("a", step / 10)
    assert verdicts.taken() == []
    for _ in range(200):
        rate.add("a", 100.0)
    assert verdicts.rules == ["too much"]


def test_traffic_copies_without_need_are_noticed():
    verdicts = Verdicts()
    copying = CopyLimit(verdicts)
    copying.put("a", "blob")
    for _ in range(3):
        copying.copied("a", "b", "blob")
    copying.lost("b", "blob")
    for _ in range(3):
        copying.copied("a", "b", "blob")
    copying.lost_all("b")
    for _ in range(3):
        copying.copied("a", "b", "blob")
    assert verdicts.taken() == []
    copying.copied("a", "b", "blob")
    assert verdicts.taken() == ["B8 copied again and again"]


# -- lookups ----------------------------------------------------------------------------------


def test_lookups_that_miss_the_nearest_node_or_send_too_much_are_noticed():
    near, far, key = b"\x01", b"\xf0", b"\x00"
    trail = Trail()
    trail.begun([far])
    trail.reported(far, [near])
    assert describe_lookup_error(key, [far, near], [near, far], trail, 9) == ""
    assert "is nearest" in describe_lookup_error(key, [far, near], [far], trail, 9)
    assert "is nearest" in describe_lookup_error(key, [far, near], [], trail, 9)
    assert "datagrams" in describe_lookup_error(key, [far, near], [near], trail, 99)


def test_lookups_with_too_many_hops_are_noticed():
    chain = [bytes([255 - number]) for number in range(8)]
    trail = Trail()
    trail.begun(chain[:1])
    for one, following in itertools.pairwise(chain):
        trail.reported(one, [following])
    trail.reported(b"stranger", [chain[-1]])
    assert hops_max(8) == 5
    assert "8 hops among 9 nodes" in describe_lookup_error(b"\x00", chain, chain[::-1], trail, 9)
    assert describe_lookup_error(chain[3], chain, chain[3:4], trail, 9) == ""


# -- registers --------------------------------------------------------------------------------


def test_registers_promises_that_are_kept_are_fine():
    verdicts = Verdicts()
    rules = AcceptorRules(verdicts)
    rules.promise("a", "r", (1, "x"))
    rules.accept("a", "r", (1, "x"), (2, "x"))
    rules.accept("a", "r", (2, "x"), (3, "x"))
    rules.promise("a", "r", (4, "y"))
    rules.promise("a", "other", (1, "y"))
    rules.asked("a", 3)
    rules.responded("a", 3)
    rules.asked("a", 3)
    assert verdicts.taken() == []


def test_registers_broken_promises_are_noticed():
    verdicts = Verdicts()
    rules = AcceptorRules(verdicts)
    rules.promise("a", "r", (5, "x"))
    rules.accept("a", "r", (4, "y"), (5, "y"))
    assert verdicts.taken() == ["T1 promise broken"]
    rules.promise("a", "r", (2, "y"))
    assert verdicts.taken() == ["T1 promise broken"]
    rules.responded("a", 7)
    rules.asked("a", 6)
    assert verdicts.taken() == ["T2 epoch went back"]


# -- blobs ------------------------------------------------------------------------------------


def test_blobs_missing_from_a_jobs_archive_may_be_deleted():
    verdicts = Verdicts()
    rules = BlobRules(verdicts)
    for blob in ("result", "abandoned record", "input"):
        rules.acked("n1", blob, "job", ["n1", "n2"], enough=True)
    rules.named("inputs", ["input"], 1)
    rules.archived("job", ["result"])
    rules.counted("abandoned record", [])
    assert verdicts.taken() == []
    for blob in ("result", "input"):
        rules.counted(blob, [])
        assert verdicts.taken() == ["B1 blob lost"]


def test_blobs_stored_after_archiving_may_be_deleted_unless_archived_later():
    verdicts = Verdicts()
    rules = BlobRules(verdicts)
    rules.acked("n1", "result", "job", ["n1", "n2"], enough=True)
    rules.archived("job", ["result"])
    for blob in ("result", "of a killed attempt", "second record"):
        rules.acked("n2", blob, "job", ["n1", "n2"], enough=True)
    rules.counted("of a killed attempt", [])
    assert verdicts.taken() == []
    rules.counted("result", [])
    assert verdicts.taken() == ["B1 blob lost"]
    rules.archived("job", ["second record", "result"])
    rules.counted("second record", [])
    assert verdicts.taken() == ["B1 blob lost"]


def test_blobs_that_are_kept_and_released_are_fine():
    verdicts = Verdicts()
    rules = BlobRules(verdicts)
    rules.begun("b")
    rules.acked("n", "b", "me", ["n", "m"], enough=True)
    rules.counted("b", ["m"])
    rules.on_disk("n", "b", intact=False, corrupt=True)
    rules.on_disk("m", "b", intact=True, corrupt=False)
    rules.released("b", "me")
    rules.dropped("n", "b")
    rules.counted("b", [])
    assert verdicts.taken() == []


def test_blobs_that_are_lost_torn_or_invented_are_noticed():
    verdicts = Verdicts()
    rules = BlobRules(verdicts)
    rules.begun("b")
    rules.acked("n", "b", "me", ["n"], enough=False)
    assert verdicts.taken() == ["B1 acknowledged too early"]
    rules.counted("b", [])
    assert verdicts.taken() == ["B1 blob lost"]
    rules.acked("n", "b", "you", ["n", "m"], enough=True)
    rules.released("b", "me")
    rules.dropped("n", "b")
    assert verdicts.taken() == ["B6 needed blob dropped"]
    rules.on_disk("n", "b", intact=False, corrupt=False)
    assert verdicts.taken() == ["B4 partial blob"]
    rules.on_disk("n", "z", intact=True, corrupt=False)
    assert verdicts.taken() == ["B3 phantom"]
    rules.acked("n", "b", "me", ["n", "m"], enough=True)
    assert rules.must_live("b")


def test_unnamed_blobs_may_be_deleted_when_their_lease_is_over():
    verdicts, now = Verdicts(), 0.0
    rules = BlobRules(verdicts, lambda: now, lease_s=10.0)
    for blob, owner in (("named", TAG_OWNER), ("nameless", TAG_OWNER), ("owned", "job:j")):
        rules.begun(blob)
        rules.acked("n", blob, owner, ["n", "m"], enough=True)
    rules.named("list", ["named"], 1)
    now = 9.0
    assert rules.must_live("nameless")
    now = 11.0
    rules.dropped("n", "nameless")
    assert verdicts.taken() == []
    for blob in ("named", "owned"):
        rules.dropped("n", blob)
        assert verdicts.taken() == ["B6 needed blob dropped"]


def test_a_clock_that_jumps_shortens_leases_by_as_much_and_no_more():
    rules = BlobRules(Verdicts(), lease_s=86400.0)
    rules.begun("b")
    rules.acked("n", "b", TAG_OWNER, ["n", "m"], enough=True)
    for by_s in (0.5, 3600.0, -3600.0):
        rules.clock_jumped(by_s)
    assert rules.must_live("b")
    rules.clock_jumped(1e6)
    assert not rules.must_live("b")


def test_blobs_that_a_tag_names_must_not_be_marked_for_deletion():
    verdicts = Verdicts()
    rules = BlobRules(verdicts)
    rules.marked_for_deletion("n", "b", 3)
    rules.named("list", ["b"], 4)
    rules.marked_for_deletion("n", "b", 4)  # it may have read the tag before
    rules.marked_for_deletion("n", "other", 5)
    assert verdicts.taken() == []
    rules.marked_for_deletion("n", "b", 5)
    assert verdicts.taken() == ["B6 needed blob marked for deletion"]
    rules.changed("list")
    rules.marked_for_deletion("n", "b", 6)
    rules.named("list", ["b"], 6)
    rules.marked_for_deletion("n", "b", 7)
    assert verdicts.taken() == []


# -- jobs -------------------------------------------------------------------------------------


def run(rules, attempt, node, *, now=1.0, task=0):
    rules.runs("j", attempt, (0, task), node, now, busy=1, slots=2)


def test_jobs_history_with_a_backup_and_a_lost_attempt_passes():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    rules.submitted("j", exact=True)
    rules.acknowledged("j")
    before = rules.asked("j")
    rules.assigned("j", 1, (0, 0), "a", 1.0, backup=False)
    rules.assigned("j", 2, (0, 0), "b", 1.0, backup=True)
    run(rules, 1, "a")
    run(rules, 2, "b")
    rules.node_lost("j", "b")
    rules.assigned("j", 3, (0, 0), "c", 1.0, backup=True)
    run(rules, 3, "c")
    rules.read("j", 3, "c", 5, 5)
    rules.finished("j", 3)
    rules.reported("j", before, 4, "active", "a")
    rules.ended("j", "ready", "", 9.0)
    rules.reported("j", rules.asked("j"), 5, "ready", "b")
    rules.reported("j", rules.asked("j"), 5, "ready", "c")
    rules.reported("j", before, 4, "active", "a")
    rules.assigned("j", 4, (0, 1), "a", 1.0, backup=False)
    assert verdicts.taken() == []
    assert (rules.attempts, rules.backups) == (3, 2)


def test_jobs_attempts_that_were_not_assigned_are_noticed():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    rules.assigned("j", 1, (0, 0), "a", 1.0, backup=False)
    run(rules, 1, "b")
    assert verdicts.taken() == ["F1 not assigned"]
    run(rules, 1, "a")
    assert verdicts.taken() == ["J2 run twice"]
    rules.assigned("j", 1, (0, 0), "a", 1.0, backup=False)
    assert verdicts.taken() == ["J2 number used twice"]
    rules.submitted("j", exact=True)
    rules.read("j", 1, "a", 4, 5)
    assert verdicts.taken() == ["J2 records lost or duplicated"]


def test_jobs_successes_on_two_releases_are_noticed_unless_the_job_restarted():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    for attempt, release in enumerate((1, 3, 1), 1):
        assert verdicts.taken() == []
        rules.runs_on("j", attempt, release)
        rules.finished("j", attempt)
        if attempt == 1:
            rules.restarted("j")
    assert verdicts.taken() == ["J2 releases mixed"]


def test_jobs_exceeded_limits_are_noticed():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    for attempt in range(1, COPIES_MAX + 2):
        rules.assigned("j", attempt, (0, 0), f"n{attempt}", 1.0, backup=attempt > 1)
    assert verdicts.taken() == ["J8 too many copies"]
    last = COPIES_MAX + 1 + ATTEMPTS_MAX
    for attempt in range(COPIES_MAX + 2, last + 1):
        rules.retired("j", attempt - 1)
        rules.assigned("j", attempt, (0, 1), "a", 5.0 * attempt, backup=False)
        rules.retired("j", attempt)
    assert verdicts.taken() == []
    rules.assigned("j", last + 1, (0, 1), "a", 5.0 * (last + 1), backup=False)
    assert verdicts.taken() == ["J7 too many attempts"]
    rules.assigned("j", 900, (0, 2), "a", 1.0, backup=False)
    rules.runs("j", 900, (0, 2), "a", 1.0, busy=3, slots=2)
    assert verdicts.taken() == ["J7 too few slots"]


def fault(at, kind, nodes, for_s=0.0, detail=""):
    return TimedEvent(at, "", "fault", detail, {"kind": kind, "nodes": nodes, "for_s": for_s})


def test_job_failures_are_excused_only_by_faults_active_during_the_job():
    unread = ErrorView(kind="input", message="no replica", node="n1")
    assert is_excused(unread, [fault(50.0, "bit_rot", "n5")], 45.0)
    assert is_excused(unread, [fault(30.0, "disk_error", "n5", for_s=9.0)], 45.0)
    stays = fault(30.0, "permanent", "n5", detail="disk_error stays")
    assert is_excused(unread, [stays], 999.0)
    assert not is_excused(unread, [fault(3.0, "bit_rot", "n5")], 45.0)
    assert not is_excused(unread, [fault(50.0, "partition", "n5")], 45.0)


def test_a_lost_worker_is_excused_only_by_a_fault_on_the_same_node():
    crashes = [fault(50.0, "worker_crash", "n2,n5")]
    assert is_excused(ErrorView(kind="worker_lost", message="", node="n5"), crashes, 49.0)
    assert not is_excused(ErrorView(kind="worker_lost", message="", node="n1"), crashes, 49.0)


def test_only_faults_that_take_nodes_or_their_data_away_excuse_a_failed_read():
    def of_node(at, kind, detail=""):
        return TimedEvent(at, "n1", kind, detail, {})

    start = [of_node(0.0, "boot"), of_node(1.0, "ready"), of_node(2.0, "phase", "faults")]
    assert not hides_data(start, 3.0)
    assert not hides_data([*start, fault(49.0, "worker_kill", "n1")], 50.0)
    assert hides_data([*start, fault(30.0, "partition", "n1", for_s=15.0)], 50.0)
    assert not hides_data([*start, fault(30.0, "partition", "n1", for_s=5.0)], 50.0)
    assert hides_data([*start, of_node(5.0, "down")], 50.0)
    assert not hides_data([*start, of_node(5.0, "down"), of_node(9.0, "ready")], 50.0)


def test_jobs_that_are_called_ready_before_their_results_are_stored_are_noticed():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    rules.ended("j", "ready", "", 1.0, ["b1", "b2"])
    rules.stored("j", "b1")
    rules.stored("another", "b2")
    rules.called_ready("j", "a list", "a")
    assert verdicts.taken() == ["J9 ready before stored"]
    rules.stored("j", "b2")
    rules.called_ready("j", "a list", "a")
    assert verdicts.taken() == []


def test_results_may_be_withheld_only_while_no_client_has_seen_the_job_ready():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    for name in "jk":
        rules.ended(name, "ready", "", 1.0)
    rules.reported("k", rules.asked("k"), 3, "ready", "a")
    rules.withheld("j")
    rules.ended("j", "killed", "", 2.0)
    rules.reported("j", rules.asked("j"), 5, "killed", "a")
    assert verdicts.taken() == []
    rules.withheld("k")
    assert verdicts.taken() == ["J4 end not final"]


def test_jobs_retries_without_pauses_are_noticed():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    for attempt in range(1, STORM_ATTEMPTS + 2):
        assert verdicts.taken() == []
        now = STORM_S * attempt / (STORM_ATTEMPTS + 2)
        rules.assigned("j", attempt, (0, 0), "a", now, backup=False)
        rules.retired("j", attempt)
    assert verdicts.taken() == ["J7 retry storm"]


def test_jobs_invalid_ends_are_noticed():
    verdicts = Verdicts()
    rules = JobRules(verdicts)
    rules.assigned("j", 1, (0, 0), "a", 1.0, backup=False)
    rules.killed("j", "a")
    assert verdicts.taken() == ["J6 kill not committed"]
    rules.reported("j", rules.asked("j"), 3, "ready", "a")
    assert verdicts.taken() == ["J4 end not committed"]
    rules.reported("j", rules.asked("j"), 4, "active", "b")
    assert verdicts.taken() == ["J4 end not final"]
    rules.reported("j", rules.asked("j"), 1, "ready", "b")
    assert "J4 time went back" in verdicts.taken()
    rules.ended("j", "dead", "", 10.0)
    assert verdicts.taken() == ["J3 died without a cause"]
    rules.ended("j", "ready", "", 11.0)
    assert rules.job("j").ended == "dead"
    rules.reported("j", rules.asked("k"), 9, "ready", "a")
    assert verdicts.taken() == ["J4 wrong end"]
    run(rules, 1, "a", now=10.0 + LATE_START_S_MAX + 1)
    assert verdicts.taken() == ["J6 started after the end"]
