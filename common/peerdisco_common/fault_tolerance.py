"""Computes how many node failures the cluster can survive, and describes that for users.

The result, a `Verdict`, is a pure function of what one node knows about the cluster.

A change is acknowledged once a majority of its key's replicas have stored it, and at least two
nodes if there are two. In the worst case, all failed nodes are replicas of the same key. With R
replicas of each register, the cluster therefore survives (R - 1) // 2 failures. A blob needs only
one surviving copy, and has enough copies for that many failures. The number is lower while data
still has to be copied.
"""

import shlex
from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from peerdisco_common.display import few
from peerdisco_common.plural import plural
from peerdisco_common.rest.messages import (
    ClusterFacts,
    ClusterView,
    Lack,
    Level,
    MemberState,
    MemberView,
    Verdict,
    ZoneFacts,
)
from peerdisco_common.units import span

NODES_FOR_SAFETY = 3
TAGS_SHOWN_MAX = 3
NODES_SHOWN_MAX = 8
SILENT = (MemberState.DEAD, MemberState.SUSPECT)
READ_ONLY = "read-only"
"""The value of `MemberView.space` for a node that accepts no new data."""
DRAINING = "draining"
"""The value of `MemberView.drain` for a node that has not reported the end of its drain."""


def judge(facts: ClusterFacts, members: Sequence[MemberView]) -> Verdict:
    """Assess which failures the cluster can survive, according to one node's `facts`."""
    permanent = [member for member in members if not member.ephemeral]
    verdict = replace(_of_permanent(facts, permanent), caution=_caution(facts.name, permanent))
    if facts.other_side:
        return _report_split(verdict, facts, permanent)
    if verdict.level is Level.DANGER and facts.former_address:
        verdict = replace(verdict, detail=f"{advise_after_move(facts)} Otherwise: {verdict.detail}")
    if count := sum(member.ephemeral and member.state is MemberState.ALIVE for member in members):
        what = f"In addition, {plural(count, 'ephemeral node')} may be lost at any time."
        alive = [member for member in members if member.state is MemberState.ALIVE]
        if faulty := _select_faulty([member for member in alive if member.ephemeral]):
            what += f" Faulty among them: {_describe_nodes(faulty)}."
        return replace(verdict, detail=f"{verdict.detail} {what}".lstrip())
    return verdict


def _report_split(verdict: Verdict, facts: ClusterFacts, members: Sequence[MemberView]) -> Verdict:
    """Return the verdict for one side of a split cluster. A notice explains what to do."""
    alive = [member for member in members if member.state is MemberState.ALIVE]
    return Verdict(
        level=Level.DANGER,
        headline=f"the cluster has split: this side has {few(_list_names(alive))}, and the other "
        f"side has {few(facts.other_side)}",
        detail=f"Each side accepts writes that the other side never receives. This side by itself: "
        f"{verdict.headline}.",
        copies=verdict.copies,
    )


def advise_after_move(facts: ClusterFacts) -> str:
    """Explain how to reunite the nodes if this node's address has changed, or return ""."""
    if not facts.former_address:
        return ""
    return (
        f"The address of {facts.name} has changed from {facts.former_address}. If the other nodes "
        "have new addresses too, nothing is lost: run `peerdisco token join` here, and restart "
        "them with the printed --join option and their existing data directories."
    )


def _advise_recovery(names: Sequence[str]) -> str:
    return (
        f"Only if the nodes are permanently lost: `{_build_recover_command(names)}` shows what may "
        "be lost, and asks for confirmation."
    )


def _build_recover_command(names: Sequence[str]) -> str:
    nodes = shlex.join(names) if 0 < len(names) <= NODES_SHOWN_MAX else "NODE..."
    return f"peerdisco recover {nodes}"


def _list_names(members: Sequence[MemberView]) -> list[str]:
    return [member.name or member.id[:8] for member in members]


def _caution(name: str, members: Sequence[MemberView]) -> str:
    """Return a warning if this node cannot see a majority of the nodes, or else "".

    From the minority side, a network partition looks the same as dead nodes. Without the warning,
    an operator might remove nodes that are still running.
    """
    states = [member.state for member in members if member.state is not MemberState.LEFT]
    alive = states.count(MemberState.ALIVE)
    if 2 * alive > len(states) or not states:
        return ""
    return (
        f"{name} sees no majority: only {alive} of {len(states)} nodes. If the network is split, "
        "the other nodes are still running, and consider these nodes down. Check their machines "
        "before you remove, give up or recover anything."
    )


def _of_permanent(facts: ClusterFacts, members: Sequence[MemberView]) -> Verdict:
    """Assess the cluster's fault tolerance, counting only the nodes that are not ephemeral."""
    alive = [member for member in members if member.state is MemberState.ALIVE]
    stores = [member for member in members if member.storage] or alive
    silent = [member for member in stores if member.state in SILENT]
    missing = [member for member in stores if member.state in SILENT or member.fault]
    copies = min(facts.replicas, len(stores)) - len(missing)
    if facts.copies >= 0:
        copies = min(copies, facts.copies)
    verdict = replace(_base_verdict(facts, alive, stores, silent), copies=max(0, copies))
    if faulty := _select_faulty(members):
        verdict = _with_faults(verdict, faulty)
    if facts.single_copies:
        verdict = _with_single_copies(verdict, facts.single_copies)
    if facts.double_copies and verdict.can_lose and verdict.can_lose + len(missing) > 1:
        verdict = _with_double_copies(verdict, facts)
    elif facts.double_copies:
        but = f" copies (or fewer if its tag asked for that: {_tag_names(facts.double_copies)}),"
        verdict = replace(verdict, detail=verdict.detail.replace(" copies, and", f"{but} and"))
    if facts.zones is not None and verdict.level is not Level.DANGER:
        verdict = _with_zones(verdict, facts.zones, missing)
    if facts.lost_zones:
        verdict = _with_lost_zones(verdict, facts.lost_zones)
    verdict = _with_blobs(verdict, facts, silent)
    verdict = _with_stalled_drains(verdict, members)
    full = [member.name or member.id[:8] for member in alive if member.space == READ_ONLY]
    return _with_full_disks(verdict, full) if full else verdict


def _base_verdict(
    facts: ClusterFacts,
    alive: Sequence[MemberView],
    stores: Sequence[MemberView],
    silent: Sequence[MemberView],
) -> Verdict:
    # `margin` is how many more nodes may fail. Silent and faulty nodes have already used up part
    # of it, and pending repairs may lower it further. Below 0, some data is unavailable.
    faulty_stores = [member for member in _select_faulty(alive) if member in stores]
    tolerated = (min(max(facts.replicas, facts.register_replicas), len(stores)) - 1) // 2
    usual = tolerated - len(silent) - len(faulty_stores)
    margin = min([usual, *(lack.can_lose for lack in facts.lacking)])
    count = plural(len(alive), "node") + " alive"
    if faulty := _select_faulty(alive):
        count += f", {len(faulty)} of them faulty ({_describe_nodes(faulty)})"
    uses = Counter(_list_names([*alive, *silent]))
    down = [member.name if uses[member.name] == 1 else member.id for member in silent]
    if facts.stuck:
        return _stuck(count, facts.stuck, down or facts.awaited)
    if facts.awaited:
        return _incomplete(count, facts.awaited)
    if silent or faulty_stores:
        if facts.zones is not None and facts.zones.survives_outage:
            margin = max(margin, 0)
        suspects = [member for member in silent if member.state is MemberState.SUSPECT]
        survives_deaths = facts.zones is not None and facts.zones.survives_deaths
        # A suspected node may only be slow. Do not report an outage that depends on suspects.
        if margin < 0 and suspects and (survives_deaths or usual + len(suspects) >= 0):
            return _in_doubt(count, silent, suspects)
        # A faulty node still votes as far as it can, so only an actual lack of votes is an outage.
        if usual < 0 <= usual + len(faulty_stores) and margin < 0:
            lacking = (
                f", {len(silent)} not responding ({_describe_nodes(silent)})" if silent else ""
            )
            advice = "Restart the nodes that do not respond." if silent else ""
            headline = f"{count}{lacking}; some jobs and tags depend on a faulty node, and may fail"
            return Verdict(level=Level.DANGER, headline=headline, detail=advice)
        if not silent:
            verdict = _report_margin(count, margin, at_limit="no other node may fail")
            return _with_pending(verdict, facts.lacking)
        return _report_silent_nodes(count, silent, down, margin, facts.lacking)
    if len(stores) + len(facts.joining) < NODES_FOR_SAFETY:
        return _small(count, stores, facts)
    if len(stores) < NODES_FOR_SAFETY:
        return _report_pending_copies(
            count,
            [Lack(what=f"waiting to store data on {few(facts.joining)}", seconds=facts.joining_s)],
        )
    if margin < 1:
        return _report_pending_copies(count, facts.lacking)
    detail = "Every job survives the loss of its coordinator."
    if facts.copies < 0 and not (facts.lacking_files or facts.is_counting or facts.is_searching):
        detail = (
            f"Every file has {min(facts.replicas, len(stores))} copies, and every job survives the "
            "loss of its coordinator."
        )
    if margin < usual:
        detail = f"Pending before it can lose {usual}: {_describe(facts.lacking)}."
    return Verdict(
        level=Level.GOOD,
        headline=f"{count}; can lose {margin} of them without losing data or jobs",
        detail=detail,
        can_lose=margin,
    )


def _with_single_copies(verdict: Verdict, tags: Sequence[str]) -> Verdict:
    """Add a note about the tags that have only one copy to a fault tolerance verdict.

    The note says that the verdict does not cover these tags.

    The owners of these tags asked for one copy, so the assessment's severity does not change.
    """
    names = _tag_names(tags)
    if verdict.can_lose:
        but = f"except in tags that asked for one copy: {names}"
        return replace(
            verdict,
            headline=f"{verdict.headline}, {but}",
            detail=verdict.detail.replace("Every file", "Every other file"),
        )
    what = f"Tags that asked for one copy may lose data with any node: {names}"
    return replace(verdict, detail=f"{verdict.detail} {what}.".lstrip())


def _with_double_copies(verdict: Verdict, facts: ClusterFacts) -> Verdict:
    but = "or for" if facts.single_copies else "except in tags that asked for"
    number = "two" if facts.replicas <= NODES_FOR_SAFETY else "fewer"
    return replace(
        verdict,
        headline=f"{verdict.headline}, {but} {number} copies: {_tag_names(facts.double_copies)}",
        detail=verdict.detail.replace("Every file", "Every other file"),
    )


def _tag_names(tags: Sequence[str]) -> str:
    return ", ".join(tags[:TAGS_SHOWN_MAX]) + (" and others" if tags[TAGS_SHOWN_MAX:] else "")


def _with_zones(verdict: Verdict, zones: ZoneFacts, missing: Sequence[MemberView]) -> Verdict:
    """Add to a fault tolerance verdict whether the cluster can survive losing a whole zone."""
    if missing or not verdict.can_lose:
        return _adding(verdict, "For now it cannot lose a whole zone.")
    if zones.obstacle:
        return _adding(verdict, f"It cannot lose a whole zone: {zones.obstacle}.")
    verdict = _adding(verdict, f"It can lose any one of its {zones.count} zones instead.")
    return replace(verdict, can_lose_zone=True)


def _with_lost_zones(verdict: Verdict, zones: Mapping[str, Sequence[str]]) -> Verdict:
    """Add the names of the zones that are down to a fault tolerance verdict.

    A zone is named even after the other zones have taken over its data.
    """
    named = few([f"{zone} ({few(nodes)})" for zone, nodes in zones.items()])
    lost = f"zone {named} is down" if len(zones) == 1 else f"zones {named} are down"
    return replace(
        verdict,
        level=Level.WARNING if verdict.level is Level.GOOD else verdict.level,
        headline=f"{verdict.headline}; {lost}",
    )


def _with_blobs(verdict: Verdict, facts: ClusterFacts, silent: Sequence[MemberView]) -> Verdict:
    """Add a note about blobs with too few copies, or none, to a fault tolerance verdict."""
    if not silent:  # else all blobs of the silent nodes lack a copy
        verdict = _with_lacking_files(verdict, facts)
    if facts.is_searching and verdict.level is not Level.DANGER:
        verdict = _adding(verdict, "The search for files without a copy is not finished yet.")
    if not facts.lost_blobs:
        return verdict
    verdict = replace(verdict, detail=verdict.detail.replace("Every file", "Every other file"))
    what = (
        f"Among the files without a copy: {few(facts.lost_blobs)}. If their nodes do not return, "
        "store these files again, or revert, replace or delete their tags. "
        "`peerdisco ddfs ls --lost` lists all these tags."
    )
    files = "some files are"
    if facts.lost_files:
        verb = "is" if facts.lost_files == 1 else "are"
        files = f"{plural(facts.lost_files, 'file')} in {plural(facts.lost_tags, 'tag')} {verb}"
    return replace(
        _adding(verdict, what),
        level=Level.WARNING if verdict.level is Level.GOOD else verdict.level,
        headline=f"{verdict.headline}; however, {files} on no responding node",
        copies=0,
    )


def _with_stalled_drains(verdict: Verdict, members: Sequence[MemberView]) -> Verdict:
    """Name the draining nodes that are faulty or down.

    Such a node no longer counts as a storage node, but only it knows of the blobs that have no
    other copy.
    """
    draining = (member for member in members if member.drain == DRAINING and not member.removed)
    stalled = [member for member in draining if member.fault or member.state in SILENT]
    if not stalled:
        return verdict
    names = few(_list_names(stalled))
    advice = (
        f"The drain of {names} is not finished. Keep the data until the drain ends, or until "
        "`peerdisco ddfs ls --lost` lists nothing while the node is stopped."
    )
    verdict = replace(verdict, detail=verdict.detail.replace("Every file", "Every other file"))
    return replace(
        _adding(verdict, advice),
        level=Level.WARNING if verdict.level is Level.GOOD else verdict.level,
        headline=f"{verdict.headline}; however, some files may be only on {names}",
    )


def _with_lacking_files(verdict: Verdict, facts: ClusterFacts) -> Verdict:
    if facts.lacking_files:
        count = ("At least " if facts.is_counting else "") + plural(facts.lacking_files, "file")
        lack = (
            "has fewer copies than it"
            if facts.lacking_files == 1
            else "have fewer copies than they"
        )
        rarest = f"; the rarest has {plural(facts.copies, 'copy')}" if facts.copies > 0 else ""
        verdict = _adding(verdict, f"{count} {lack} should{rarest}.")
    elif facts.is_counting:
        verdict = _adding(verdict, "The nodes are checking whether any files lack copies.")
    if facts.scarce_blobs:
        verdict = _adding(verdict, f"Among the files that lack copies: {few(facts.scarce_blobs)}.")
    return verdict


def _adding(verdict: Verdict, sentence: str) -> Verdict:
    return replace(verdict, detail=f"{verdict.detail} {sentence}".lstrip())


def _with_full_disks(verdict: Verdict, names: Sequence[str]) -> Verdict:
    """Add a warning about full disks to a verdict: no data is lost, but space must be freed."""
    what = f"The disk of {few(names)} is full, so no new data is stored there: free some space"
    return replace(
        verdict,
        level=Level.WARNING if verdict.level is Level.GOOD else verdict.level,
        detail=f"{verdict.detail} {what}.".lstrip(),
    )


def _stuck(count: str, groups: Sequence[str], down: Sequence[str]) -> Verdict:
    names = few(groups)
    frozen = "For now, no node can be added or replaced. "
    lost = " A job that has lost all its voters can only be removed: `peerdisco job purge JOB`."
    return Verdict(
        level=Level.DANGER,
        headline=f"{count}; no majority in these Raft groups, which are unavailable: {names}",
        detail=(frozen if "layout" in groups else "")
        + "Restart the nodes that are down; the groups then recover automatically. "
        + _advise_recovery(down)
        + (lost if any(group.startswith("job/") for group in groups) else ""),
    )


def _incomplete(count: str, awaited: Sequence[str]) -> Verdict:
    """Return the assessment of fault tolerance when some tags depend on missing nodes."""
    return Verdict(
        level=Level.DANGER,
        headline=f"{count}; some tags are unavailable without {few(awaited)}",
        detail="Restart these nodes; the tags then recover automatically. "
        + _advise_recovery(awaited),
    )


def _report_pending_copies(count: str, lacks: Sequence[Lack]) -> Verdict:
    """Return the fault tolerance verdict for a cluster that is still copying data.

    The cluster has enough nodes, but cannot lose one until the copies are complete.
    """
    return Verdict(
        level=Level.WARNING,
        headline=f"{count}; cannot lose a node yet: {_describe(lacks[:1])}",
        detail="Do not stop any node until this is done."
        + (f" Also pending: {_describe(lacks[1:])}." if lacks[1:] else ""),
    )


def _describe(lacks: Sequence[Lack]) -> str:
    """Describe the pending repairs, with their remaining time if it is known."""
    return "; ".join(
        lack.what + (f" (about {span(lack.seconds)})" if lack.seconds > 0 else "") for lack in lacks
    )


def _in_doubt(count: str, silent: Sequence[MemberView], suspects: Sequence[MemberView]) -> Verdict:
    """Return the fault tolerance verdict when the cluster depends on nodes that are suspect.

    A suspect node does not respond, but may only be slow.
    """
    names = few(_list_names(silent))
    slow = few(_list_names(suspects))
    return Verdict(
        level=Level.WARNING,
        headline=f"{count}, {len(silent)} not responding ({names}); some jobs and tags may wait",
        detail=f"Check again in a few seconds, because {slow} may only be slow.",
    )


def _report_silent_nodes(
    count: str,
    silent: Sequence[MemberView],
    down: Sequence[str],
    margin: int,
    lacks: Sequence[Lack],
) -> Verdict:
    """Return the fault tolerance verdict when some nodes do not respond.

    `margin` is the number of further nodes that the cluster can afford to lose. `down` identifies
    the silent nodes in a command.
    """
    headline = f"{count}, {len(silent)} not responding ({_describe_nodes(silent)})"
    detail = ""
    if margin == 0:
        detail = (
            "If another node fails now, some jobs and tags become unavailable. If a machine is "
            f"permanently lost, remove it: `{_build_recover_command(down)}`."
        )
    elif margin < 0:
        detail = "Acknowledged data is still on the disks of these nodes: restart one of them. "
        detail += _advise_recovery(down)
    verdict = _report_margin(
        headline, margin, at_limit="everything works, but no other node may fail"
    )
    return _with_pending(replace(verdict, detail=detail), lacks if margin == 0 else ())


def _with_pending(verdict: Verdict, lacks: Sequence[Lack]) -> Verdict:
    return _adding(verdict, f"Also pending: {_describe(lacks)}.") if lacks else verdict


def _report_margin(nodes: str, margin: int, *, at_limit: str) -> Verdict:
    """Return the verdict for a cluster that lacks nodes, and can lose `margin` further nodes."""
    if margin < 0:
        return Verdict(level=Level.DANGER, headline=f"{nodes}; some jobs and tags are unavailable")
    outlook = f"can lose {margin} more without losing data or jobs" if margin else at_limit
    return Verdict(level=Level.WARNING, headline=f"{nodes}; {outlook}", can_lose=margin)


def _with_faults(verdict: Verdict, faulty: Sequence[MemberView]) -> Verdict:
    """Put the advice for faulty nodes first, because a restart does not mend such a node."""
    advice = (
        f"Repair {few(_list_names(faulty))}. The other nodes take over the duties of a faulty "
        "node. For a disk, read the kernel's log. For TCP or UDP, check the firewalls and the MTU "
        "at both ends."
    )
    return replace(
        verdict,
        level=Level.WARNING if verdict.level is Level.GOOD else verdict.level,
        detail=f"{advice} {verdict.detail}".rstrip(),
    )


def _select_faulty(members: Sequence[MemberView]) -> list[MemberView]:
    return [member for member in members if member.fault]


def _describe_nodes(members: Sequence[MemberView]) -> str:
    """List the names of a few nodes, each with its fault if it has one."""
    names = _list_names(members)
    faults = (member.fault for member in members)
    return few(
        [f"{name}: {fault}" if fault else name for name, fault in zip(names, faults, strict=True)]
    )


def _small(count: str, stores: Sequence[MemberView], facts: ClusterFacts) -> Verdict:
    if len(stores) <= 1:
        where = "this machine" if not stores or stores[0].me else f"node {stores[0].name}"
        detail = f"All files and jobs are lost if {where} or its disk fails."
    elif facts.lacking:
        detail = f"A disk failure can still lose data: {_describe(facts.lacking)}."
    else:
        detail = (
            "Files have two copies, so a disk failure loses none; but if either node stops, "
            "jobs and changes of tags wait until it is back."
        )
    missing = NODES_FOR_SAFETY - max(len(stores), 1) - len(facts.joining)
    return Verdict(
        level=Level.WARNING,
        headline=f"{count}; cannot survive the loss of one: "
        f"add {plural(missing, 'node')} to be safe from any single failure",
        detail=detail,
    )


def summarize(facts: ClusterFacts, members: Sequence[MemberView]) -> ClusterView:
    """Return the cluster's fault tolerance, together with its counts of nodes and task slots."""
    states = [
        member.state
        for member in members
        if member.state is MemberState.ALIVE or not member.ephemeral
    ]
    working = [member for member in members if member.state is MemberState.ALIVE]
    usable = [member for member in working if not member.fault] or working
    return ClusterView(
        facts=facts,
        verdict=judge(facts, members),
        alive=states.count(MemberState.ALIVE),
        suspect=states.count(MemberState.SUSPECT),
        dead=states.count(MemberState.DEAD),
        slots=sum(member.slots for member in usable),
        slots_busy=sum(member.slots_busy for member in usable),
        faulty=sum(not member.ephemeral for member in _select_faulty(working)),
    )
