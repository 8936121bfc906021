"""The failure detector: SWIM's probes (section 3.1), with Lifeguard's corrections. Pure.

In each interval one member is pinged. If it does not respond in time, helpers are asked to ping it,
and it is contacted over TCP; after an interval without any response it is suspected. Helpers report
failure early, so that their silence shows the prober that its own network is faulty. A failure
hint (a refused connection) starts a short probe at once. Probes are extended by the time in which
this node stalled.

What follows from a suspicion is decided in `ledger.py`.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from typing import Final

from peerdisco_gossip.awareness import Awareness
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.ledger import Ledger
from peerdisco_gossip.limits import COUNT_MAX
from peerdisco_gossip.members import Address, Member, MemberState, Record
from peerdisco_gossip.messages import Ack, Nack, Ping, PingRequest, Update
from peerdisco_gossip.outbox import Outbox
from peerdisco_gossip.probe import Probe, ProbeOrder

RELAYS_MAX: Final = 256
"""Maximum number of concurrent probes for other nodes."""

HINTED_PROBES_MAX: Final = 256
"""Maximum number of concurrent probes caused by failure hints."""

STATS: Final = ("probes", "probe_failures", "unexpected", "relays_refused")


@dataclass(slots=True)
class Relay:
    """A probe for another node."""

    asker: Address
    sequence: int
    target: str
    nack_at: float
    ends_at: float

    @property
    def deadline(self) -> float:
        return min(self.nack_at, self.ends_at)


class Detector:
    """Probes and relays in flight, and when the next probe starts."""

    def __init__(
        self,
        ledger: Ledger,
        outbox: Outbox,
        awareness: Awareness,
        config: GossipConfig,
        rng: random.Random,
    ) -> None:
        self._ledger = ledger
        self._outbox = outbox
        self._awareness = awareness
        self._config = config
        self._rng = rng
        self._order = ProbeOrder(rng)
        self._sequence = rng.randrange(1 << 31)
        self._probes: dict[int, Probe] = {}
        self._relays: dict[int, Relay] = {}
        self._next_round = math.inf
        self.deadline = math.inf
        self.stats = dict.fromkeys(STATS, 0)

    def _plan(self) -> None:
        due = self._next_round
        for probe in self._probes.values():
            due = min(due, probe.deadline)
        for relay in self._relays.values():
            due = min(due, relay.deadline)
        self.deadline = due

    def tick(self, now: float) -> None:
        """Ask helpers, end probes, report failure to nodes that asked for help, start a probe."""
        for sequence, probe in list(self._probes.items()):
            if probe.ends_at <= now:
                del self._probes[sequence]
                self._fail(probe, now)
            elif probe.indirect_at is not None and probe.indirect_at <= now:
                self._ask_helpers(sequence, probe, now)
        for sequence, relay in list(self._relays.items()):
            if relay.ends_at <= now:
                del self._relays[sequence]
            elif relay.nack_at <= now:
                relay.nack_at = math.inf  # a late response is still passed on
                self._outbox.send(relay.asker, Nack(relay.sequence))
        if self._next_round <= now:
            self._begin_round(now)
        self._plan()

    def postpone(self, seconds: float, earliest: float) -> None:
        """Extend the probes in flight by a stall of this node."""
        for probe in self._probes.values():
            probe.postpone(seconds, earliest)
        self._plan()

    def start(self, now: float) -> None:
        """Begin to probe, at a random point of the interval."""
        self._next_round = now + self._rng.random() * self._config.probe_interval_s
        self._plan()

    def notice(self, member: Member) -> None:
        """Add a member that has become alive to the probe order."""
        if member.state == MemberState.ALIVE and member.id != self._ledger.me.id:
            self._order.notice(member.id)

    def stop(self) -> None:
        self._next_round = math.inf
        self._probes.clear()
        self._relays.clear()
        self._plan()

    # -- requests

    def _begin_round(self, now: float) -> None:
        self._next_round = now + self._config.probe_interval_s * self._awareness.multiplier
        target = self._order.next(self._ledger.members, self._ledger.me.id)
        if target is not None:
            self._probe(target, now)

    def _probe(self, target: Record, now: float, *, is_repeat: bool = False) -> None:
        self.stats["probes"] += 1
        stretch = self._awareness.multiplier
        indirect_at = now + self._config.probe_timeout_s * stretch
        ends_at = now + self._config.probe_interval_s * stretch
        self._start(
            Probe(target.id, target.life, indirect_at, ends_at, is_repeat=is_repeat), target
        )

    def probe_after_hint(self, record: Record, now: float) -> None:
        """Ping a member at once, because of a failure hint."""
        running = [probe for probe in self._probes.values() if probe.is_hinted]
        if len(running) >= HINTED_PROBES_MAX or any(p.target == record.id for p in running):
            return
        ends_at = now + self._config.hint_timeout_s * self._awareness.multiplier
        self._start(Probe(record.id, record.life, None, ends_at, is_hinted=True), record)

    def retry(self, record: Record) -> None:
        """Ping a dead member and tell it that it is believed dead, so that it can refute that."""
        ping = self._ping(self._new_sequence(), record)
        self._outbox.send(record.address, ping, record.accusation())

    def _start(self, probe: Probe, target: Record) -> None:
        sequence = self._new_sequence()
        self._probes[sequence] = probe
        self.deadline = min(self.deadline, probe.deadline)
        ping = self._ping(sequence, target)
        self._outbox.send(target.address, ping, target.accusation(), to=target.id)

    def _new_sequence(self) -> int:
        self._sequence = (self._sequence + 1) & COUNT_MAX
        return self._sequence

    @staticmethod
    def _ping(sequence: int, target: Record) -> Ping:
        return Ping(sequence, target.id, target.generation, target.digest)

    def _ask_helpers(self, sequence: int, probe: Probe, now: float) -> None:
        probe.indirect_at = None
        target = self._ledger.members.get(probe.target)
        if target is None or not target.is_present:
            return
        me, left_s = self._ledger.me, probe.ends_at - now
        if not probe.is_repeat:
            self._outbox.push_pull(target.address)

        def can_help(record: Record) -> bool:
            return record.state == MemberState.ALIVE and record is not me and record is not target

        request = PingRequest(sequence, target.id, *target.address, left_s)
        count = self._config.indirect_probes
        for helper in self._ledger.members.sample(count, can_help, self._rng):
            probe.helpers[helper.id] = False
            self._outbox.send(helper.address, request)

    # -- responses

    def hear_ack(self, sender: str, ack: Ack) -> None:
        """End the probe that an Ack responds to, or relay the Ack to the node that asked."""
        probe = self._probes.get(ack.sequence)
        if probe is not None and probe.accepts(sender, ack.subject):
            del self._probes[ack.sequence]
            self._awareness.improve()
            self._plan()
            return
        relay = self._relays.get(ack.sequence)
        if relay is not None and relay.target == ack.subject == sender:
            del self._relays[ack.sequence]
            self._outbox.send(relay.asker, Ack(relay.sequence, relay.target))
            self._plan()
            return
        self.stats["unexpected"] += 1

    def hear_exchange(self, sender: str, now: float) -> None:
        """Repeat the failing probe of a member that responded over TCP: packets may be lost.

        The probe is repeated only once, since a node without UDP cannot take part.
        """
        for sequence, probe in list(self._probes.items()):
            if probe.target == sender and probe.may_repeat:
                del self._probes[sequence]
                record = self._ledger.members.get(sender)
                if record is not None:
                    self._probe(record, now, is_repeat=True)

    def hear_nack(self, sender: str, nack: Nack) -> None:
        """Note that a helper got no response from the target, but can reach this node."""
        probe = self._probes.get(nack.sequence)
        if probe is not None and sender in probe.helpers:
            probe.helpers[sender] = True
        else:
            self.stats["unexpected"] += 1

    def hear_request(self, asker: Address, request: PingRequest, now: float) -> None:
        """Ping a member for another node, and arrange to send that node an Ack or a Nack."""
        if len(self._relays) >= RELAYS_MAX:
            self.stats["relays_refused"] += 1
            return
        target = self._ledger.members.get(request.target)
        address = target.address if target is not None else (request.host, request.port)
        sequence = self._new_sequence()
        relay = self._relays[sequence] = Relay(
            asker,
            request.sequence,
            request.target,
            nack_at=now + self._config.nack_share * request.timeout_s,
            ends_at=now + request.timeout_s,
        )
        self.deadline = min(self.deadline, relay.deadline)
        generation, digest = (target.generation, target.digest) if target is not None else (0, 0)
        ping = Ping(sequence, request.target, generation, digest)
        self._outbox.send(address, ping, target.accusation() if target is not None else ())

    def hear_ping(self, sender: str, address: Address, ping: Ping, is_behind: bool) -> None:
        """Respond with the updates that the sender lacks about this node, and any claim against it.

        `is_behind`: the sender repeated a claim that this node has refuted. A sender that believes
        this node dead does not hear the refutation from others.
        """
        me = self._ledger.me
        if ping.target != me.id:
            self.stats["unexpected"] += 1
            return
        asker = self._ledger.members.get(sender)
        first: list[Update] = list(asker.accusation()) if asker is not None else []
        if is_behind or ping.generation != me.generation:
            first.append(me.claim())
        if ping.generation != me.generation or ping.digest != me.digest:
            missing = self._ledger.own_metadata()
            self._rng.shuffle(missing)  # what does not fit now may fit next time
            first += missing
        self._outbox.send(address, Ack(ping.sequence, me.id), first, to=sender)

    def _fail(self, probe: Probe, now: float) -> None:
        self.stats["probe_failures"] += 1
        record = self._ledger.members.get(probe.target)
        if record is None or not record.is_present or record.life != probe.life:
            return  # the target is gone, or has refuted a suspicion meanwhile
        if probe.is_hinted:
            self._ledger.suspect(record, now, due_by=now + self._config.hint_suspicion_s)
            return
        if not probe.is_stretched:
            # Lifeguard's local health: silent helpers mean that this node receives badly.
            self._awareness.worsen(probe.missing_nacks if probe.helpers else 1)
        self._ledger.suspect(record, now)
