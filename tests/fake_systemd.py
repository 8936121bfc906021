"""Stands in for systemctl, loginctl and journalctl on the hosts of `ssh_hosts.py`.

It runs a unit's ExecStart as its user, and waits for READY=1 as `Type=notify` does. It neither
restarts nor confines anything. All calls are listed in `calls` of its folder.
"""

import fcntl
import os
import pwd
import select
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

FOLDER = Path.home() / ".fake-systemd"


def main(program, words):
    FOLDER.mkdir(exist_ok=True)
    with (FOLDER / "calls").open("a") as calls:
        print(program, *words, file=calls)
    if program == "journalctl":
        print((FOLDER / "journal").read_text())
    elif "enable-linger" in words:
        (FOLDER / "linger").touch()
    elif "show-user" in words:
        print("Linger=yes" if (FOLDER / "linger").exists() else "Linger=no")
    elif "is-active" in words:
        return 0 if is_active() else 3
    elif "start" in words:
        folder = (
            Path.home() / ".config/systemd/user" if "--user" in words else "/etc/systemd/system"
        )
        return start(Path(folder, words[-1]))
    elif "stop" in words and is_active():
        os.kill(int((FOLDER / "pid").read_text()), signal.SIGTERM)
        with (FOLDER / "pid").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
    return 0


def is_active():
    with (FOLDER / "pid").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def start(file):
    unit = dict(line.split("=", 1) for line in file.read_text().splitlines() if "=" in line)
    user = pwd.getpwnam(unit["User"]) if "User" in unit else pwd.getpwuid(os.getuid())
    notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notices.bind(f"\0notify-{os.getpid()}")
    variables = {"HOME": user.pw_dir, "NOTIFY_SOCKET": f"@notify-{os.getpid()}"}
    if "EnvironmentFile" in unit:
        lines = shlex.split(Path(unit["EnvironmentFile"]).read_text())
        variables |= dict(line.split("=", 1) for line in lines)
    with (FOLDER / "pid").open("w") as lock, (FOLDER / "journal").open("a") as journal:
        fcntl.flock(lock, fcntl.LOCK_EX)
        process = subprocess.Popen(
            shlex.split(unit["ExecStart"]),
            stdout=journal,
            stderr=journal,
            env={"PATH": os.environ["PATH"], **variables},
            user=user.pw_uid,
            group=user.pw_gid,
            pass_fds=[lock.fileno()],
            start_new_session=True,
        )
        lock.write(str(process.pid))
    while process.poll() is None:
        if select.select([notices], [], [], 0.1)[0] and b"READY=1" in notices.recv(4096):
            return 0
    return 1


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[0]).name, sys.argv[1:]))
