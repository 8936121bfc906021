"""What is reported, when, and in which words."""

import pytest
from msgspec.structs import replace

from peerdisco.node.notifications import core, outbox
from peerdisco.node.notifications.outbox import Outbox, Report
from peerdisco.node.notifications.wording import build_notification
from peerdisco.node.schedules.core import Now, describe
from peerdisco.node.schedules.state import Definition, Schedule
from peerdisco.node.schedules.store import SCHEDULES_MAX
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.schedules import Cause, RunState, ScheduledRunView
from peerdisco_common.rest.webhook import Event

pytestmark = pytest.mark.quick

HEALTHY = core.Health(can_lose_node=True, has_enough_nodes=True, headline="")
IDLE = describe("load", Schedule(Definition("", "", "", "", "", "UTC", ""), 0), Now(0, 0))


def view(*states, **fields):
    """Describe a schedule by its runs, oldest first. A backfill's state is in capitals."""
    runs = [
        ScheduledRunView(
            name=f"load@{number}",
            cause=Cause.CRON,
            since=0,
            time=number,
            state=RunState(state.lower()),
            is_backfill=state.isupper(),
        )
        for number, state in enumerate(states)
    ]
    return replace(IDLE, runs=tuple(reversed(runs)), **fields)


class Observer:
    def __init__(self, *schedules, successes=False):
        webhook = core.Webhook("URL", successes, 0, "ana")
        self.state = core.set_webhook(core.State(), webhook, schedules, "id")
        self.now = 1000

    def see(self, *schedules, health=HEALTHY, after_s=1):
        """Return the new events. Each observation is made by a node that has just taken over."""
        self.now += after_s
        old = decode(encode(self.state), core.State)
        self.state = core.observe(old, schedules, health, self.now, core.NotificationsConfig())
        new = self.state.outbox.waiting[len(old.outbox.waiting) :]
        return [f"{each.event.rpartition('_')[2]} {each.run[5:]}".strip() for each in new]


def test_each_failed_run_is_reported_once_even_after_a_later_success():
    observer = Observer(view("failed", "running"))
    history = ["failed", "killed", "failed", "done", "FAILED", "done", "running"]
    assert observer.see(view(*history)) == ["failed 1", "failed 2", "recovered 3", "failed 4"]
    assert observer.see(view(*history)) == []
    assert observer.see(view(*history[:-1], "failed", "DONE", paused="by ana")) == ["failed 6"]


def test_successes_are_reported_on_request():
    observer = Observer(successes=True)
    assert observer.see(view("failed", "done")) == ["failed 0", "succeeded 1", "recovered 1"]


def test_each_hold_is_reported_even_if_it_precedes_the_webhook():
    observer = Observer(held := view("failed", held="why"))
    assert [observer.see(held), observer.see(held)] == [["held 0"], []]
    assert observer.see(view("failed", "failed", held="why")) == ["failed 1", "held 1"]
    assert observer.see(view("failed", "failed", "done")) == ["recovered 2"]


def test_a_pause_is_reported_only_if_a_revoked_token_has_caused_it():
    observer, revoked = Observer(), view(paused="the token 7 was revoked")
    assert observer.see(view(paused="by ana")) == []
    assert [observer.see(revoked), observer.see(revoked)] == [["revoked"], []]


def test_an_overdue_schedule_is_reported_only_if_it_stays_overdue():
    observer, overdue = Observer(), view(state="overdue")
    assert observer.see(overdue) + observer.see(view(), after_s=100) + observer.see(overdue) == []
    assert [observer.see(overdue, after_s=100) for _ in range(2)] == [["overdue"], []]
    assert observer.see(view("done", state="overdue")) == ["recovered 0"]
    assert observer.see(view("done", "done")) == []


def test_lost_fault_tolerance_is_reported_only_if_it_existed_and_stays_lost():
    observer, small = Observer(), core.Health(False, False, "2 nodes alive")
    assert observer.see(health=small) + observer.see(health=small, after_s=1000) == []
    assert observer.see() + observer.see(health=small) + observer.see(after_s=1000) == []
    events = [observer.see(health=small, after_s=200) for _ in range(4)]
    assert events == [[], [], ["lost"], []]
    assert observer.see() == ["restored"]


def test_a_full_outbox_drops_successes_first_and_fits_into_a_register():
    run = replace(view("failed").runs[0], name="r" * 80, error="\N{FIRE}" * 1000)
    names = [f"{number:048}" for number in range(SCHEDULES_MAX)]
    observer = Observer(successes=True)
    observer.see(view("failed", "done"))
    observer.see(*(replace(IDLE, name=name, runs=(run,), held=run.error) for name in names))
    box = observer.state.outbox
    assert box.last_dropped[0].event == Event.SUCCEEDED
    assert (len({report.id for report in box.waiting}), box.dropped) == (outbox.WAITING_MAX, 3)
    assert len(encode(observer.state)) < 512 << 10


def test_a_message_is_given_up_only_by_a_failure_after_its_time():
    box = outbox.add(outbox.add(Outbox(), [Report("old")], 10), [Report("new")], 20)
    box = outbox.note_failure(box, "HTTP 500", oldest_time=15)
    assert ([report.event for report in box.waiting], box.dropped) == (["new"], 1)
    assert outbox.note_delivery(box, box.waiting[0].id, 30).error == ""


def test_an_error_cannot_mention_people_or_add_markup():
    error = "`<!channel>`\n@all & <https://example.invalid|{run}>"
    message = build_notification(Report(Event.FAILED, "load", "load@1", error), "cluster")
    assert "`'&lt;!channel&gt;' @all &amp; &lt;https://example.invalid|{run}&gt;`" in message.text
    assert message.detail == error


def test_a_lasting_hazard_is_reported_once_until_it_ends():
    observer = Observer()
    low = HEALTHY._replace(hazards=(Report("disk_low", detail="a"),))
    seen = [
        observer.see(health=health, after_s=60) for health in (low, low, low, HEALTHY, low, low)
    ]
    assert seen == [[], ["low"], [], [], [], ["low"]]
