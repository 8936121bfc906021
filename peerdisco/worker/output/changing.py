"""`ChangedFolder`: commits a write to a table in a folder that keeps a log of its commits.

That log is called a ledger; see `stores/ledger.py`.

An attempt *claims* what it will change, moves its parts in, writes its record, and deletes what it
replaces. Any step can be repeated, also by two attempts at once, since nothing is ever moved out.
A claim is written before those of others are read, so of two jobs in conflict at least one gives
way. It lasts as long as the job's temporary files, but is emptied if the job is refused.
Attempts of one job may find different things, so they vote before one commits or fails the job.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import batched, count
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco.spec.table_changes import (
    APPEND,
    CONFLICT,
    REPLACE,
    Misfit,
    PartName,
    Write,
    in_partitions,
    kind_of_write,
    parse_part_path,
)
from peerdisco.spec.writing.output_guards import APPENDED
from peerdisco.spec.writing.written_output import (
    SUCCESS,
    TEMPORARY,
    WRITES,
    is_mark,
    mark_of,
    shown,
)
from peerdisco.stores.ledger import COPIED, Ledger
from peerdisco.worker.loading import BadFunctions, MissingHere, WorkerFailed
from peerdisco.worker.output.folder import BATCH_PARTS, Folder
from peerdisco_common.codec import Message, decode, encode

CLAIM = "_claim-"
ALREADY_DONE = "the job that this one resumes has appended the rows already, so nothing is added"
ALREADY_REWRITTEN = "the job that this one resumes has committed already, so nothing is changed"
REFUSED_BEFORE = "another attempt of this job was refused. Nothing was written: run it again"


class Claim(Message, frozen=True, array_like=True):
    """Announces to other jobs that a job is about to commit a write to a table.

    It contains the write, the hash of its schema, and its partition folders.
    """

    write: Write
    kind: str
    folders: tuple[str, ...]

    def excludes(self, other: Claim) -> bool:
        """Return True if two commits conflict, so that they must not run concurrently.

        They conflict if the resulting table might differ from that of running them one after the
        other.
        """
        modes = {self.write.change.mode, other.write.change.mode}
        if self.kind != other.kind or self.write.id == other.write.id:
            return True
        overlap = REPLACE in modes or bool(in_partitions(self.folders, other.folders))
        return overlap and APPEND not in modes


class Plan(NamedTuple):
    """The paths that a commit would remove and add, and the reason to refuse it, if any."""

    removed: set[str]
    added: list[str]
    objection: str = ""


class ChangedFolder(Folder):
    """An output folder with a commit log (ledger), to which one job commits a table change."""

    def __init__(self, url: str, write: Write) -> None:
        super().__init__(url, write.job)
        self._write = write
        self._record = f"{write.mark}-{write.id}"
        self._earlier = list(map(mark_of, write.change.earlier))

    def commit(
        self,
        parts: Mapping[str, str],
        prepared: Callable[[str], str],
        attempt: int,
        warn: Callable[[str], None] = lambda _: None,
    ) -> Iterator[None]:
        new = [part for part in map(parse_part_path, parts) if part]
        # Other jobs need only the mode and the id, and not the list of all parts.
        brief = Write(self._write.job, replace(self._write.change, checked=None, snapshot=None))
        claim = Claim(brief, new[0].kind, tuple(dict.fromkeys(part.folder for part in new)))
        # Listed before the record, after which the folder may have the next job's files.
        unclaimed = self._unclaimed() if self._write.replaces_all else []
        if self._is_done():
            unclaimed = []
        try:
            self._save(f"{self._own}/{CLAIM}{attempt}", encode(claim), attempt)
            yield from self._apply(claim, parts, prepared, attempt)
        except Exception as error:
            if not self._is_done():  # else another attempt was first
                is_retried = isinstance(error, WorkerFailed | MissingHere)
                if isinstance(error, BadFunctions) and not is_retried:
                    self._withdraw(attempt)
                raise
        ledger = self._ledger()
        if self._record not in ledger.records:
            warn(ALREADY_DONE if self._write.change.mode == APPEND else ALREADY_REWRITTEN)
        yield from self._tidy(ledger, attempt)
        try:
            self._clear([*self._earlier, *unclaimed, self._mark])
        except WorkerFailed as error:
            warn(f"the output is complete, but its {TEMPORARY} stays and takes space: {error}")

    def discard_others(self, spared: Sequence[str]) -> None:
        """Do nothing, because the other jobs may still be writing their files."""

    def _apply(
        self, claim: Claim, parts: Mapping[str, str], prepared: Callable[[str], str], attempt: int
    ) -> Iterator[None]:
        plan = self._plan(claim, parts)
        if self._is_done():
            return
        if not self._agree(attempt, is_for=not plan.objection):
            raise BadFunctions(plan.objection or self._cannot(REFUSED_BEFORE))
        if plan.objection:  # another attempt had none, and its claim has held since
            plan = self._plan(claim, parts)
            if self._is_done():
                return
            if plan.objection and not plan.added:
                raise BadFunctions(plan.objection)
        yield from self._move_in({path: parts[path] for path in plan.added}, prepared)
        self._require(plan.added, self._present())
        if not self._is_done():
            self._record_kind(attempt)
            listing = "".join(f"{path}\n" for path in sorted(plan.removed))
            self._save(f"{WRITES}/{self._record}", listing.encode(), attempt)

    def _record_kind(self, attempt: int) -> None:
        """Record whether a later write without a mode may replace the table."""
        if kind_of_write(self._write.change) == REPLACE:
            with self._explained():
                self._store.remove([f"{WRITES}/{APPENDED}"])
        else:
            self._save(f"{WRITES}/{APPENDED}", b"", attempt)

    def _plan(self, claim: Claim, parts: Mapping[str, str]) -> Plan:
        """Determine what the commit would change.

        The result is invalid if the job has committed.
        """
        # In this order, since a job claims before it moves parts, and until it has its record.
        left = self._ledger().uncommitted
        staging = self._names(TEMPORARY)
        claims = self._claims()
        ledger = self._ledger()
        objections = [self._foreign(ledger.others), self._find_loss(ledger, parts)]
        try:
            removed, added = self._write.applied(ledger.parts, list(parts))
        except Misfit as error:
            return Plan(set(), [], objections[0] or self._cannot(str(error)))
        committed = {name.partition("-")[0] for name in ledger.records}
        objections += (
            f"{CONFLICT}: job {other.write.job} is committing to {shown(self._url)}, and only one "
            "of the two writes can succeed. Nothing was written: run this job again when the "
            "other job has ended. If the other job has died, resume or purge it, or delete "
            f"{TEMPORARY}/{mark} in the folder"
            for mark, other in claims.items()
            if mark not in committed and claim.excludes(other)
        )
        for path in sorted(set(left) & set(ledger.uncommitted)):
            if (part := parse_part_path(path)) is None or part.mark in claims:
                continue
            if self._is_stale(part, claim):
                removed.add(path)
            elif part.mark not in staging:
                objections.append(f"the output {shown(self._url)} has {path}, {COPIED}")
        return Plan(removed, added, next(filter(None, objections), ""))

    def _agree(self, attempt: int, *, is_for: bool) -> bool:
        """Vote on whether the job commits, and return the decision.

        All attempts of the job reach the same decision.

        The two answers race through rounds, and an attempt joins the one that is ahead. One wins
        by a lead of two (Aspnes 2002, "Fast deterministic consensus in a noisy environment").
        """
        for turn in count(1):
            votes = self._names(self._own)
            if _vote(turn, is_for=is_for) not in votes and _vote(turn, is_for=not is_for) in votes:
                is_for = not is_for
            self._save(f"{self._own}/{_vote(turn, is_for=is_for)}", b"", attempt)
            if turn > 1 and _vote(turn - 1, is_for=not is_for) not in self._names(self._own):
                break
        return is_for

    def _withdraw(self, attempt: int) -> None:
        """Withdraw the job's announcements of a commit, by emptying its claim files.

        This includes the claim files of attempts that have died.
        """
        for name in self._names(self._own):
            if name.startswith(CLAIM):
                self._save(f"{self._own}/{name}", b"", attempt)

    def _cannot(self, reason: str) -> str:
        return f"cannot write the output {shown(self._url)}: {reason}"

    def _is_stale(self, part: PartName, claim: Claim) -> bool:
        """Return True if this write should delete a file that a failed commit has left."""
        is_replaced = bool(self._write.replaced([part.folder], claim.folders))
        return part.mark != self._mark and (part.write == self._write.id or is_replaced)

    def _tidy(self, ledger: Ledger, attempt: int) -> Iterator[None]:
        """Delete the files that committed jobs have replaced, and write the `_SUCCESS` file."""
        for name, paths in ledger.records.items():
            for batch in batched(paths, BATCH_PARTS, strict=False):
                self._delete(batch)
                yield
            if paths:
                self._save(f"{WRITES}/{name}", b"", attempt)
        plain = [
            path for path in ledger.parts if (part := parse_part_path(path)) and not part.write
        ]
        # Earlier releases would read only those parts; a name that no file has makes them refuse.
        listing = "".join(f"{name}\n" for name in plain and [*plain, f"{WRITES}/"]).encode()
        if not self._lists(listing):
            self._save(SUCCESS, listing, attempt)

    def _claims(self) -> dict[str, Claim]:
        """Read the commits that other jobs have announced (their claims).

        The result is keyed by the hash of each job's name. Jobs that this job resumes are left out.
        """
        claims = {}
        for mark in filter(is_mark, self._names(TEMPORARY)):
            if mark in (self._mark, *self._earlier):
                continue
            for name in self._names(f"{TEMPORARY}/{mark}"):
                if name.startswith(CLAIM):
                    with self._explained(), suppress(FileNotFoundError):
                        if data := self._store.read(f"{TEMPORARY}/{mark}/{name}"):
                            claims[mark] = decode(data, Claim)
        return claims

    def _unclaimed(self) -> list[str]:
        marks = filter(is_mark, self._names(TEMPORARY))
        claims = self._claims()
        return [mark for mark in marks if mark not in claims]

    def _is_done(self) -> bool:
        records = (name.partition("-") for name in self._names(WRITES))
        return any(self._write.is_done_by(mark, write) for mark, _, write in records)

    def _is_committed(self) -> bool:
        with suppress(Exception):  # writing will explain what is wrong with the store
            self._store.read(f"{WRITES}/{self._record}")
            return True
        return False

    def _present(self) -> list[str]:
        with self._explained():
            return self._store.paths()

    def _save(self, path: str, data: bytes, attempt: int) -> None:
        scratch = f"{self._own}/_scratch-{attempt}"
        with self._explained(), self._store.writing(path, scratch) as file:
            file.write(data)


def _vote(turn: int, *, is_for: bool) -> str:
    return f"_vote-{turn}-{'yes' if is_for else 'no'}"
