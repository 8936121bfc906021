"""Programs that a task runs: their environment, and the pipes to and from them.

They do not get the node's environment, which may hold tokens, and inherit no descriptor. They end
with the task.
"""

import errno
import os
import re
import selectors
import shlex
import shutil
import signal
import stat
import subprocess
import tempfile
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.functions.commands import INPUT_VARIABLE
from peerdisco.functions.task import task_facts
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco.worker.loading import BadFunctions
from peerdisco.worker.process.command_checks import CommandChecks
from peerdisco.worker.process.counter_lines import CounterLines
from peerdisco.worker.process.environment import given_variables
from peerdisco.worker.process.handover import OWNER_VARIABLE

READ_BYTES = 1 << 16
OUTPUT_TAIL_BYTES = 400
"""How much of a failed program's error output is included in the message."""
INPUT_CHARACTERS_MAX = 4096
"""Limits an input's URL, which may contain its whole text; the system limits each variable."""
FIRST_LINE_BYTES_MAX = 256
"""Linux reads no more of a `#!` line."""
SIMULATION_VARIABLES = ("PEERDISCO_SIMULATING", "PEERDISCO_SHARED")
"""Without the first, a `peerdisco` command in a simulated job would use this machine's node."""
INHERITED = ("PATH", "TZ", "LD_LIBRARY_PATH", OWNER_VARIABLE, *SIMULATION_VARIABLES)
"""The only variables that programs inherit. The node finds and ends them by OWNER_VARIABLE."""

_HERE = re.compile(r"(?<![\w./])\./[\w./+@-]+")


class ProgramFailed(BadFunctions):
    """A program of the job failed; the message has its exit code and last error output."""


def basic_environment() -> dict[str, str]:
    """Return the minimal environment for a program that starts in the current directory."""
    home = os.getcwd()
    return {
        **{name: os.environ[name] for name in INHERITED if name in os.environ},
        "HOME": home,
        "TMPDIR": home,
        "LC_ALL": "C.UTF-8",  # sorts like the node
    }


def environment(line: str, extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment variables for a shell command that the current task runs.

    This also records that the task has run the command line.
    """
    task = task_facts()
    task.programs[line] = None
    first = origin_of(task.inputs[0])[0] if task.inputs else ""
    name = (extra or {}).get(INPUT_VARIABLE, first)
    return {
        **basic_environment(),
        **given_variables,
        "PEERDISCO_JOB": task.jobname,
        "PEERDISCO_STAGE": task.stage,
        "PEERDISCO_TASK": str(task.taskid),
        **(extra or {}),
        INPUT_VARIABLE: name[:INPUT_CHARACTERS_MAX].replace("\0", ""),
    }


def start_shell(
    line: str,
    variables: Mapping[str, str],
    *,
    stderr: int,
    user: WorkerUser | None = None,
    own_group: bool = False,
    directory: str | None = None,
) -> subprocess.Popen[bytes]:
    """Start a shell command with pipes to it. Raises ProgramFailed if it is too long."""
    try:
        return subprocess.Popen(  # noqa: S603 - the user's own command
            ["/bin/sh", "-c", line],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            bufsize=0,
            cwd=directory,
            env=dict(variables),
            user=user and user.user,
            group=user and user.group,
            extra_groups=user and user.extra_groups,
            process_group=0 if own_group else None,
        )
    except OSError as error:
        if error.errno != errno.E2BIG:
            raise
        raise ProgramFailed(
            f"`{line:.100}` is too long for the system, or a variable of its environment is: "
            "send a script or its data with the job (--file, required_files)"
        ) from None


def pipe(
    line: str, source: Iterator[bytes], ok_exit: Sequence[int], variables: Mapping[str, str]
) -> Iterator[bytes]:
    """Feed `source` to a shell command, and yield its standard output.

    Raises ProgramFailed or BadRecord.
    """
    if INPUT_VARIABLE not in variables or len(task_facts().inputs) == 1:
        yield from _run_piped(line, source, ok_exit, variables, None)
        return
    make_runnable(line)  # The copies inherit the modes.
    # The command runs once for each file of a group, and must not find what another run has left.
    with tempfile.TemporaryDirectory(dir=os.getcwd(), ignore_cleanup_errors=True) as directory:
        shutil.copytree(
            os.curdir,
            directory,
            symlinks=True,
            ignore=shutil.ignore_patterns(Path(directory).name),
            dirs_exist_ok=True,
        )
        variables = {"HOME": directory, "TMPDIR": directory, **given_variables, **variables}
        yield from _run_piped(line, source, ok_exit, variables, directory)


def _run_piped(
    line: str,
    source: Iterator[bytes],
    ok_exit: Sequence[int],
    variables: Mapping[str, str],
    directory: str | None,
) -> Iterator[bytes]:
    programs = make_runnable(line)
    variables = environment(line, variables)
    with closing(CommandChecks(line, ok_exit)) as checks:
        if variables["LC_ALL"] != "C":
            source = checks.check_input(source)
        process = start_shell(checks.script, variables, stderr=subprocess.PIPE, directory=directory)
        status, stderr_tail = yield from _exchange(process, source, checks)
        failed_writer = next(checks.find_failed_writers(), None)
    if stderr_tail:
        for problem in filter(None, map(interpreter_problem, programs)):
            stderr_tail += (line_bytes := os.fsencode(f"{problem}\n"))
            os.write(2, line_bytes)
    if status not in checks.ok_exit:
        raise ProgramFailed(_failure_message(f"`{line}`", status, stderr_tail, ok_exit))
    if failed_writer is not None:
        name = f"`{failed_writer[0]}` in `{line}`"
        raise ProgramFailed(_failure_message(name, failed_writer[1], stderr_tail, ok_exit))
    checks.check_output()


def _exchange(
    process: subprocess.Popen[bytes], source: Iterator[bytes], checks: CommandChecks
) -> Generator[bytes, None, tuple[int, bytes]]:
    """Feed a process and yield its output. Return its exit status and the end of its errors."""
    assert process.stdin
    assert process.stdout
    assert process.stderr
    stderr_tail = b""
    counters = CounterLines()
    rest = memoryview(b"")
    try:
        with selectors.DefaultSelector() as pipes:
            pipes.register(process.stdin, selectors.EVENT_WRITE)
            os.set_blocking(process.stdin.fileno(), False)
            for readable in (process.stdout, process.stderr):
                pipes.register(readable, selectors.EVENT_READ)
            while pipes.get_map():
                for key, _ in pipes.select():
                    if key.fileobj is process.stdin:
                        rest = rest or memoryview(next(source, b""))
                        is_over = not rest
                        try:
                            rest = rest[process.stdin.write(rest) or 0 :]
                        except BrokenPipeError:  # it has stopped reading, as `head` does
                            is_over = True
                        if is_over:
                            pipes.unregister(process.stdin)
                            process.stdin.close()
                        continue
                    data = os.read(key.fd, READ_BYTES)
                    if not data:
                        pipes.unregister(key.fileobj)
                    if key.fileobj is process.stderr:
                        os.write(2, data := counters.others(data))
                        checks.note_stderr(data)
                        stderr_tail = (stderr_tail + data)[-OUTPUT_TAIL_BYTES:]
                    elif data:
                        yield data
        status = process.wait()
    finally:
        process.kill()
        process.wait()
        for stream in (process.stdin, process.stdout, process.stderr):
            stream.close()
    return status, stderr_tail


def make_runnable(line: str) -> list[str]:
    """Make the files that a command refers to as `./NAME` executable.

    This is needed because file modes are not sent with a job.
    """
    names = dict.fromkeys([*_HERE.findall(line), *_words_here(line)])
    programs = [name for name in names if os.path.isfile(name) and ".." not in Path(name).parts]
    for program in map(Path, programs):
        program.chmod(program.stat().st_mode | stat.S_IXUSR)
    return programs


def _words_here(line: str) -> Iterator[str]:
    """Yield the unquoted words of a command that start with `./`, including in nested commands."""
    if "./" not in line:
        return
    words = shlex.shlex(line, posix=True, punctuation_chars="();<>|&`")
    words.whitespace_split = True
    words.commenters = ""
    with suppress(ValueError):  # a quote is not closed, as in a comment
        for word in words:
            if word.startswith("./"):
                yield word
            if word != line:
                yield from _words_here(word)


def interpreter_problem(program: str) -> str:
    """Return a description of what is wrong with a script's `#!` line, or an empty string.

    The shell would misleadingly report that the script itself was not found.
    """
    try:
        with open(program, "rb") as file:
            line = os.fsdecode(file.readline(FIRST_LINE_BYTES_MAX)).removesuffix("\n")
    except OSError:
        return ""
    if not line.startswith("#!") or not (words := line[2:].split()):
        return ""
    if line.endswith("\r"):
        return f"{program} has Windows line ends, which break its #! line: save it with Unix ones"
    name = words[0]
    is_found = os.path.exists(words[0])
    if is_found and os.path.basename(name) == "env" and len(words) == 2:
        name = words[1]
        is_found = shutil.which(words[1]) is not None
    if is_found:
        return ""
    return (
        f"the interpreter {name} in the #! line of {program} is not installed: install it on "
        "every node, or change that line"
    )


def _failure_message(name: str, status: int, stderr_tail: bytes, ok_exit: Sequence[int]) -> str:
    how = f"exited with status {status}" if status >= 0 else f"was killed by {_signal(-status)}"
    detail = stderr_tail.decode(errors="backslashreplace").strip()
    if not detail:
        detail = "it printed no error"
        if status > 0:
            codes = (*ok_exit, status)
            flag = ",".join(map(str, codes))
            detail += f"; if that is not a failure, pass --ok-exit {flag} or ok_exit={codes}"
    return f"{name} {how}: {detail}"


def _signal(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
