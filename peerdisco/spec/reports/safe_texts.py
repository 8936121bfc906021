"""Reduces errors and events to the parts that read-only tokens and webhooks may see.

Pure: it does no I/O and reads no clock.

Text from a user's code may contain a secret, and nothing in the text reveals that. These functions
therefore keep only what they recognize: peerdisco's own phrases, the class of an exception, and its
line numbers. They work on finished strings, so they also cover the jobs of earlier releases. A new
message stays hidden until it is listed here, which is safe only if it never quotes a task.
"""

import re

from peerdisco.spec.reports import warning_texts
from peerdisco.spec.reports.error_groups import FAILED_COMMAND, OTHERS
from peerdisco.spec.reports.library_notes import OTHER_PACKAGES, OTHER_VERSIONS, PREPARING

HIDDEN = "(the text needs a token with full access)"

_TASK = r"[^\s\[\]]+:\d+"
_NUMBER = r"\d[\d,.]*"
_SIZE = rf"{_NUMBER} ?[A-Za-z]{{1,5}}"

_OWN_EVENTS = (
    r"New job initialized!",
    r"(READY: Job done|WARN: Job killed|Stage|Resumed|Rerun of|Killed|Took over from)\b.*",
    r"Tasks: (\S+ \d+ reused, \d+ run(; )?)+|Disk space is short: .*",
    rf"(Backup of )?{_TASK} assigned.*",
    rf"DONE: \[{_TASK}\] Task finished .*",
    rf"\[{_TASK}\] waits until all its inputs are there",
    r"\(\d+ omitted here\)",
    rf"WARNING: \[{_TASK}\] (inputs lost|lost: .*)",
    r"WARNING: (node lost|outputs lost, .*|the inputs of stage \S+ have changed, .*)",
    r"WARNING: (all nodes that can run this job|no node of the job's release|a task has waited) .*",
    r"WARNING: forecast: (the outputs of \S+ may not fit|the only reduce task) .*",
    rf"WARNING: ({OTHER_VERSIONS}|{OTHER_PACKAGES}|{warning_texts.SLOW_STEP})(?s:.*)",
)
"""The events that never quote a task, each as a whole."""

_OWN_PHRASES = (
    # These introduce the text of an error.
    r"^[\w./ -]{1,200} exited with status -?\d+",
    r"item \d+ has no value",
    rf"the results lack the input of {_TASK}, which failed",
    r"\d+ of \d+ inputs failed, and max_failed_inputs is [\d.]+\. The last error",
    r"\d+ of \d+ items so far have lost their worker, so the others are not run\. The last error",
    r"no node can run this job: for \d+ s each attempt has failed, on [\w ]+\. The last error",
    r"the job can run on no node( that has the resources it asks for)?",
    r"The temporary results are deleted|^Tasks: (\S+ \d+ reused, \d+ run(; )?)+",
    r"a call warns|forecast: the keys are skewed",
    rf"{PREPARING[:-2]}|{warning_texts.FIRST_FAILED}|{warning_texts.FILES_LEFT}",
    rf"{warning_texts.KEYS_APART}|{warning_texts.COLUMNS_MIXED}|{warning_texts.COLUMN_LEFT_OUT}",
    # These report what has happened to a task or a job.
    r"the task ran out of memory(: the system killed its process)?",
    rf"^\S+ ran out of memory and ended the task, which had {_SIZE} of its {_SIZE}",
    rf"^{_TASK} ran out of memory( \(memory=\d+M\))? \d+ times",
    rf"^{_TASK} fits on no node, even alone: it ran out of memory \d+ times",
    rf"^{_TASK} was lost \d+ times",
    rf"the task exceeded its time limit of {_NUMBER} s",
    r"the worker process (exited with status \d+|was killed by SIG[A-Z]+)",
    r"\d+ worker processes ended before the task started",
    rf"too many bad records(: at least {_NUMBER}, and max_bad_records is {_NUMBER})?",
    rf"{_NUMBER} of {_NUMBER} [\w ]+ are a share of [\d.e-]+, and max_bad_records is [\d.e-]+",
    rf"^.{{1,60}} has reached max_calls={_NUMBER}: {_NUMBER} calls made",
    r"tag '[\w@:-]+' does not exist|cannot write the output",
    r"^cannot (read|open)( [a-z\d]+://\S+(?=: ))?",
    r"the server returned \d+|No such file or directory|Permission denied",
    r"the task has drawn from a random number generator",
    rf"no replica of an input of {_TASK} can be read",
    r"the node that accepted the job failed before the job was stored",
    r"the node is shutting down|its node does not know this attempt|node lost",
    r"its inputs were lost|(it waited for inputs, and )?others needed its slot",
    r"it never began, since its node was busy",
    r"it ran in an extra slot, and its node had to make room",
    r"the job ended|Job died|the run (was killed|failed)|another attempt finished first",
    r"its archive is missing; `job purge` removes it",
    rf"{FAILED_COMMAND}|{OTHERS}|{warning_texts.NOT_ENFORCED}",
)
"""The phrases with which an error or a warning may begin."""

_EVENT = re.compile("|".join(_OWN_EVENTS))
_LEVEL = re.compile(rf"ERROR: |(WARNING|FATAL|MSG): (\[{_TASK}\] )?|")
_PHRASES = re.compile(rf"(({'|'.join(_OWN_PHRASES)})(: |\b|$))*")
_COMMAND = re.compile(r"\A`.*?`(?= exited with status )", re.DOTALL)
_CLASS = re.compile(r"([a-z_]\w*\.)*([\w.]*<locals>\.)?[A-Z]\w*(: |$)", re.ASCII)
_EVIDENT_CLASS = re.compile(
    r"([a-z_]\w*\.)*([A-Z][A-Za-z]*(Error|Exception|Warning)|Bad(Job|Query|Input)|Exception"
    r"|SystemExit|KeyboardInterrupt|StopIteration)(: |$)",
    re.ASCII,
)
"""Without a traceback, any other word could be the start of a message that names no class."""
_FRAME = re.compile(r'^[ |]*File "(?:[^"\n]*/)?([\w.-]+\.py|<[\w .-]+>)", line (\d+)', re.MULTILINE)
_ENDING = re.compile(
    r"(?P<line> \(at \S+, line \d+\))?"
    r"( \(it had appended to [^()]*: check that the next run skips those rows\))?\Z"
)
"""What a schedule adds to the error of a run."""


def redact_error(message: str, traceback: str = "") -> str:
    """Return peerdisco's own phrases at the start of an error, and the class of its exception."""
    message = _COMMAND.sub("a command", message)
    ending = _ENDING.search(message)
    assert ending is not None  # The pattern matches the empty string.
    text = message[: ending.start()]
    end = _match_end(_PHRASES, text, 0)
    has_frames = ending["line"] or _FRAME.search(traceback)
    end = _match_end(_CLASS if has_frames else _EVIDENT_CLASS, text, end)
    if end == len(text):
        return message
    return f"{text[:end].removesuffix(': ')}{': ' if end else ''}{HIDDEN}{ending[0]}"


def redact_event(text: str) -> str:
    """Return an event unchanged if it is peerdisco's own, or else its level and its safe parts."""
    if _EVENT.fullmatch(text):
        return text
    end = _match_end(_LEVEL, text, 0)
    return text[:end] + (HIDDEN if text.startswith("MSG:") else redact_error(text[end:]))


def redact_traceback(traceback: str) -> str:
    """Return only the file names and line numbers of a traceback."""
    return "".join(f'  File "{file}", line {line}\n' for file, line in _FRAME.findall(traceback))


def describe_last_frame(traceback: str) -> str:
    """Return the innermost line of a traceback as an ending that `redact_error` keeps, or ""."""
    return "".join(f" (at {file}, line {line})" for file, line in _FRAME.findall(traceback)[-1:])


def _match_end(pattern: re.Pattern[str], text: str, start: int) -> int:
    match = pattern.match(text, start)
    return match.end() if match else start
