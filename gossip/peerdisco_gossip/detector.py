"""`Detector`: finds failed members with SWIM's probes (section 3.1) and Lifeguard's refinements.

A member is declared dead in three steps. An Ack ends the first two, but once the member is suspect,
only its own refutation saves it:

1. Direct probe. In each probe interval, this node pings one member.
2. Indirect probe. If no Ack arrives in time, the fault may lie in the path between the two nodes.
   This node asks other members, called helpers, to ping the target, and also contacts it over TCP.
3. Suspicion. If the interval ends without an Ack, this node gossips that the target is suspect. A
   target that is alive hears this and refutes it with a higher incarnation number. Otherwise the
   suspicion times out (`suspicion.py`), and `merger.py` declares the target dead.

Suppose that C has crashed in a cluster of five nodes with the default settings:

    0.0 s   A pings C.
    0.5 s   No Ack has arrived. A asks B, D and E to ping C, and tries C over TCP.
    0.9 s   B, D and E each send A a Nack: they have had no Ack either.
    1.0 s   A gossips "C is suspect", with a timeout of 24 s.
    ...     B, D and E fail in their own probes of C, and gossip the same claim. These three
            confirmations cut the timeout to 4 s.
    5.0 s   If the confirmations have arrived by now, A gossips "C is dead".

The Nacks show A that its own network works. If they were missing too, A would doubt its own health
and probe more slowly (`awareness.py`).

A failure hint, such as a refused connection, is a shortcut. It starts a short probe at once,
without helpers, and a failure of that probe starts a short suspicion.

A node also learns of deaths without probing: from another node's gossip, and from a member that
announces its own shutdown. `merger.py` handles both.

This module is pure.
"""

import math
import random
from typing import Final

import msgspec

from peerdisco_gossip.awareness import Awareness
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.limits import COUNT_MAX
from peerdisco_gossip.members import Address, Member, MemberState, Record
from peerdisco_gossip.merger import ClaimMerger
from peerdisco_gossip.messages import Ack, Nack, Ping, PingRequest, Update
from peerdisco_gossip.outbox import Outbox
from peerdisco_gossip.probe import Probe, ProbeOrder

RELAYS_MAX: Final = 256
"""The maximum number of indirect probes that this node runs for other nodes at a time."""

HINTED_PROBES_MAX: Final = 256
"""The maximum number of concurrent probes caused by failure hints."""

STATS: Final = ("probes", "probe_failures", "unexpected", "relays_refused")


class Relay(msgspec.Struct):
    """An indirect probe: a ping that this node has sent on behalf of another node.

    Attributes:
        requester: The address of the node that is waiting for the result.
        sequence: The sequence number of the requester's probe, which the reply must repeat.
        nack_at: When to tell the requester that the target has not responded yet.
        ends_at: When to stop waiting for the target.
    """

    requester: Address
    sequence: int
    target: str
    nack_at: float
    ends_at: float

    @property
    def deadline(self) -> float:
        return min(self.nack_at, self.ends_at)


class Detector:
    """The SWIM failure detector, which pings members and suspects those that do not respond.

    Its caller must call `tick` at the time given by the attribute `deadline`.
    """

    def __init__(
        self,
        merger: ClaimMerger,
        outbox: Outbox,
        awareness: Awareness,
        config: GossipConfig,
        rng: random.Random,
    ) -> None:
        self._merger = merger
        self._outbox = outbox
        self._awareness = awareness
        self._config = config
        self._rng = rng
        self._order = ProbeOrder(rng)
        self._sequence = rng.randrange(1 << 31)
        self._probes: dict[int, Probe] = {}
        self._relays: dict[int, Relay] = {}
        self._next_probe_at = math.inf
        self.is_deaf = False
        """Whether this node's own UDP is known to be blocked, so that its probes prove nothing."""
        self.deadline = math.inf
        self.stats = dict.fromkeys(STATS, 0)

    def _update_deadline(self) -> None:
        due = self._next_probe_at
        for probe in self._probes.values():
            due = min(due, probe.deadline)
        for relay in self._relays.values():
            due = min(due, relay.deadline)
        self.deadline = due

    def tick(self, now: float) -> None:
        """Handle all probes that have timed out, and start the next probe if it is due."""
        for sequence, probe in list(self._probes.items()):
            if probe.ends_at <= now:
                del self._probes[sequence]
                self._on_probe_failed(probe, now)
            elif probe.indirect_at is not None and probe.indirect_at <= now:
                self._ask_helpers(sequence, probe, now)
        for sequence, relay in list(self._relays.items()):
            if relay.ends_at <= now:
                del self._relays[sequence]
            elif relay.nack_at <= now:
                relay.nack_at = math.inf  # a late response is still passed on
                self._outbox.send(relay.requester, Nack(relay.sequence))
        if self._next_probe_at <= now:
            self._probe_next_member(now)
        self._update_deadline()

    def postpone(self, seconds: float, earliest: float) -> None:
        """Give running probes `seconds` more time, after this node has stalled.

        No probe then times out before the time `earliest`.
        """
        for probe in self._probes.values():
            probe.postpone(seconds, earliest)
        self._update_deadline()

    def start(self, now: float) -> None:
        """Schedule the first probe at a random time within one probe interval."""
        self._next_probe_at = now + self._rng.random() * self._config.probe_interval_s
        self._update_deadline()

    def add_member(self, member: Member) -> None:
        """Include a member in the rotation of periodic pings, if it is alive and not this node."""
        if member.state == MemberState.ALIVE and member.id != self._merger.me.id:
            self._order.add_member(member.id)

    def stop(self) -> None:
        self._next_probe_at = math.inf
        self._probes.clear()
        self._relays.clear()
        self._update_deadline()

    # Sending probes.

    def _probe_next_member(self, now: float) -> None:
        self._next_probe_at = now + self._config.probe_interval_s * self._awareness.multiplier
        target = self._order.next(self._merger.members, self._merger.me.id)
        if target is not None:
            self._start_regular_probe(target, now)

    def _start_regular_probe(self, target: Record, now: float, *, is_repeat: bool = False) -> None:
        self.stats["probes"] += 1
        multiplier = self._awareness.multiplier
        probe = Probe(
            target=target.id,
            claim_version=target.claim_version,
            indirect_at=now + self._config.probe_timeout_s * multiplier,
            ends_at=now + self._config.probe_interval_s * multiplier,
            is_repeat=is_repeat,
        )
        self._send_probe(probe, target)

    def probe_after_hint(self, record: Record, now: float) -> None:
        """Ping a member at once with a short timeout, because it seems to have failed.

        Does nothing if the member is already being pinged for that reason, or if too many members
        are.
        """
        hinted_targets = [probe.target for probe in self._probes.values() if probe.is_hinted]
        if len(hinted_targets) >= HINTED_PROBES_MAX or record.id in hinted_targets:
            return
        probe = Probe(
            target=record.id,
            claim_version=record.claim_version,
            indirect_at=None,
            ends_at=now + self._config.hint_timeout_s * self._awareness.multiplier,
            is_hinted=True,
        )
        self._send_probe(probe, record)

    def ping_dead_member(self, record: Record) -> None:
        """Ping a member that was declared dead, so that it can object if it is still running."""
        ping = self._build_ping(self._new_sequence(), record)
        self._outbox.send(record.address, ping, record.claims_to_refute())

    def _send_probe(self, probe: Probe, target: Record) -> None:
        sequence = self._new_sequence()
        self._probes[sequence] = probe
        self.deadline = min(self.deadline, probe.deadline)
        ping = self._build_ping(sequence, target)
        self._outbox.send(target.address, ping, target.claims_to_refute(), to=target.id)

    def _new_sequence(self) -> int:
        self._sequence = (self._sequence + 1) & COUNT_MAX
        return self._sequence

    @staticmethod
    def _build_ping(sequence: int, target: Record) -> Ping:
        return Ping(
            sequence=sequence, target=target.id, generation=target.generation, digest=target.digest
        )

    def _ask_helpers(self, sequence: int, probe: Probe, now: float) -> None:
        """Ask random members to ping a target that has not answered this node's direct ping."""
        probe.indirect_at = None
        target = self._merger.members.get(probe.target)
        if target is None or not target.is_present:
            return
        me = self._merger.me
        if not probe.is_repeat:
            # TCP retransmits, so it can reach a live target while UDP packets are being lost.
            self._outbox.push_pull(target.address)

        def can_help(record: Record) -> bool:
            return record.state == MemberState.ALIVE and record is not me and record is not target

        request = PingRequest(
            sequence=sequence,
            target=target.id,
            host=target.address[0],
            port=target.address[1],
            timeout_s=probe.ends_at - now,
        )
        count = self._config.indirect_probes
        for helper in self._merger.members.sample(count, can_help, self._rng):
            probe.helpers[helper.id] = False
            self._outbox.send(helper.address, request)

    # Handling messages and timeouts.

    def on_ack(self, sender: str, ack: Ack) -> None:
        """Handle the reply to a ping, which shows that the pinged member is alive.

        If this node pinged the member on behalf of another node, the reply is forwarded to that
        node.
        """
        probe = self._probes.get(ack.sequence)
        if probe is not None and probe.accepts(sender, ack.subject):
            del self._probes[ack.sequence]
            self._awareness.improve()
            self._update_deadline()
            return
        relay = self._relays.get(ack.sequence)
        if relay is not None and relay.target == ack.subject == sender:
            del self._relays[ack.sequence]
            self._outbox.send(relay.requester, Ack(relay.sequence, relay.target))
            self._update_deadline()
            return
        self.stats["unexpected"] += 1

    def on_push_pull_response(self, sender: str, now: float) -> None:
        """Restart a probe of `sender` that is timing out, because `sender` has responded over TCP.

        The UDP packets may simply have been lost. A probe is restarted only once, because a node
        that can never be reached over UDP cannot take part in the cluster.
        """
        for sequence, probe in list(self._probes.items()):
            if probe.target == sender and probe.may_repeat:
                del self._probes[sequence]
                record = self._merger.members.get(sender)
                if record is not None:
                    self._start_regular_probe(record, now, is_repeat=True)

    def on_nack(self, sender: str, nack: Nack) -> None:
        """Record a member's report that the target it pinged for us has not responded."""
        probe = self._probes.get(nack.sequence)
        if probe is not None and sender in probe.helpers:
            probe.helpers[sender] = True
        else:
            self.stats["unexpected"] += 1

    def on_ping_request(self, requester: Address, request: PingRequest, now: float) -> None:
        """Ping a member on behalf of `requester`, which later receives an Ack or a Nack."""
        if len(self._relays) >= RELAYS_MAX:
            self.stats["relays_refused"] += 1
            return
        sequence = self._new_sequence()
        relay = Relay(
            requester=requester,
            sequence=request.sequence,
            target=request.target,
            # The Nack goes out early, so that it arrives before the requester's probe ends.
            nack_at=now + self._config.nack_share * request.timeout_s,
            ends_at=now + request.timeout_s,
        )
        self._relays[sequence] = relay
        self.deadline = min(self.deadline, relay.deadline)
        target = self._merger.members.get(request.target)
        if target is None:
            ping = Ping(sequence=sequence, target=request.target, generation=0, digest=0)
            self._outbox.send((request.host, request.port), ping)
        else:
            ping = self._build_ping(sequence, target)
            self._outbox.send(target.address, ping, target.claims_to_refute())

    def on_ping(self, sender: str, address: Address, ping: Ping, has_stale_claim: bool) -> None:
        """Answer a ping with an Ack, and attach any updates that the sender evidently lacks.

        The updates can be this node's current state and metadata, and any claim that the sender
        itself is suspect or dead. `has_stale_claim` is True if the ping carried an outdated claim
        about this node, such as a suspicion that it has already refuted.
        """
        me = self._merger.me
        if ping.target != me.id:
            # This node has taken over another node's address, and must not make it look alive.
            self.stats["unexpected"] += 1
            return
        record = self._merger.members.get(sender)
        first: list[Update] = list(record.claims_to_refute()) if record is not None else []
        # Gossip of the refutation may have ended long ago, so the sender must hear it from us.
        if has_stale_claim or ping.generation != me.generation:
            first.append(me.claim())
        if ping.generation != me.generation or ping.digest != me.digest:
            missing = self._merger.own_metadata()
            self._rng.shuffle(missing)  # what does not fit now may fit next time
            first += missing
        self._outbox.send(address, Ack(ping.sequence, me.id), first, to=sender)

    def _on_probe_failed(self, probe: Probe, now: float) -> None:
        """Suspect the target of a probe that has ended without an Ack."""
        self.stats["probe_failures"] += 1
        if self.is_deaf:
            return  # The suspicion would spread over TCP, and make healthy members flap.
        record = self._merger.members.get(probe.target)
        if record is None or not record.is_present or record.claim_version != probe.claim_version:
            return  # the target is gone, or has refuted a suspicion meanwhile
        if probe.is_hinted:
            self._merger.suspect(record, now, due_by=now + self._config.hint_suspicion_s)
            return
        # A stall has already worsened the health score, and must not count twice.
        if not probe.was_postponed:
            # A helper replies even if the target is dead. Each missing Nack therefore suggests that
            # the fault lies with this node (Lifeguard, section IV.A).
            self._awareness.worsen(probe.missing_nacks if probe.helpers else 1)
        self._merger.suspect(record, now)
