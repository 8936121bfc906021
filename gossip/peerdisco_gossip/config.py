"""`GossipConfig`: the timing and the limits of the membership protocol.

The defaults suit a local network. `GossipConfig.local()` suits several nodes on one machine, where
the network has no latency but CPU time is scarce.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class GossipConfig:
    """Settings for failure detection and gossip. All times are in seconds.

    Attributes:
        probe_interval_s: One member is probed per interval (SWIM's protocol period).
        probe_timeout_s: How long to wait for a ping response before asking other members to probe.
            A suspected member has at least this long to refute each confirmation, unless a failure
            hint has shortened the suspicion.
        indirect_probes: The number of other members that are asked to probe an unresponsive member
            (SWIM's k).
        nack_share: An indirect probe reports failure after this fraction of the requester's
            remaining time.
        suspicion_mult: The minimum suspicion timeout in probe intervals, multiplied by log10 of the
            cluster size (Lifeguard's alpha).
        suspicion_max_mult: The maximum suspicion timeout as a multiple of the minimum (Lifeguard's
            beta).
        confirmations: The number of independent confirmations after which the minimum suspicion
            timeout applies (Lifeguard's K).
        hint_timeout_s: The ping timeout after a sign of failure, such as a refused connection.
        hint_suspicion_s: The suspicion timeout after a sign of failure, such as a refused
            connection.
        awareness_max: The largest factor by which a node slows its probes when it doubts its own
            health (Lifeguard's local health multiplier).
        stall_tolerance_s: How late a timer may fire before the node concludes that it has stalled.
        gossip_interval_s: The time between rounds of gossip, while there are updates to spread.
        gossip_fanout: The number of members that receive updates in each round of gossip.
        retransmit_mult: How many times a node sends each update, multiplied by the natural
            logarithm of the cluster size (SWIM's lambda).
        metadata_share: The fraction of a packet's space for updates that is reserved for metadata.
        queue_bytes_max: The size limit of each of the two update queues, for states and metadata.
        gossip_to_dead_s: How long members that were declared dead still receive gossip, so that
            they can refute the declaration.
        push_pull_interval_s: How often a node compares member lists with a random member over TCP.
        reconnect_interval_s: How often the cluster tries to contact each dead member.
        remember_s: How long members that died or left are remembered.
        remember_ephemeral_s: How long ephemeral members that died or left are remembered.
        members_max: The maximum number of members. At the limit, the member that has been absent
            longest is forgotten to make room for a new one.
        leave_timeout_s: How long a leaving node waits until its departure has spread.
        exchange_timeout_s: The timeout for comparing member lists with one member (a push-pull).
    """

    probe_interval_s: float = 1.0
    probe_timeout_s: float = 0.5
    indirect_probes: int = 3
    nack_share: float = 0.8
    suspicion_mult: float = 4.0
    suspicion_max_mult: float = 6.0
    confirmations: int = 3
    hint_timeout_s: float = 0.25
    hint_suspicion_s: float = 1.0
    awareness_max: int = 8
    stall_tolerance_s: float = 0.25
    gossip_interval_s: float = 0.2
    gossip_fanout: int = 3
    retransmit_mult: int = 3
    metadata_share: float = 0.4
    queue_bytes_max: int = 512 * 1024
    gossip_to_dead_s: float = 30.0
    push_pull_interval_s: float = 30.0
    reconnect_interval_s: float = 30.0
    remember_s: float = 86400.0
    members_max: int = 10_000
    leave_timeout_s: float = 3.0
    exchange_timeout_s: float = 10.0
    remember_ephemeral_s: float = 60.0

    def __post_init__(self) -> None:
        assert 0 < self.probe_timeout_s < self.probe_interval_s
        assert 0 < self.nack_share < 1
        assert 0 <= self.metadata_share < 1
        assert self.suspicion_max_mult >= 1
        assert self.awareness_max >= 1

    @classmethod
    def local(cls) -> GossipConfig:
        """Return settings with short timeouts, for a cluster whose nodes share one machine.

        The minimum suspicion timeout is 1.4 seconds. A node can therefore stall for a second and
        still have time to refute the suspicion before it is declared dead.
        """
        return cls(
            probe_interval_s=0.35,
            probe_timeout_s=0.15,
            suspicion_mult=4.0,
            suspicion_max_mult=1.7,
            hint_timeout_s=0.1,
            hint_suspicion_s=0.6,
            awareness_max=3,
            stall_tolerance_s=0.05,
            gossip_interval_s=0.05,
            gossip_to_dead_s=5.0,
            push_pull_interval_s=5.0,
            reconnect_interval_s=2.0,
            leave_timeout_s=1.0,
            exchange_timeout_s=5.0,
        )
