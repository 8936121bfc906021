"""The commit in the line that replays a failure, read without git itself."""

import os
import subprocess

import pytest

from peerdisco_sim.version import commit_of

pytestmark = pytest.mark.ci


def git(directory, *arguments):
    who = ("-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
    # A hook that runs the tests has told git of another repository.
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    done = subprocess.run(
        ["git", *who, *arguments],
        cwd=directory,
        env=env,
        check=True,
        capture_output=True,
        text=True,
    )
    return done.stdout.strip()


@pytest.mark.needs_extra("git")
def test_the_commit_is_found_wherever_git_keeps_it(tmp_path):
    main, worktree = tmp_path / "main", tmp_path / "worktree"
    git(tmp_path, "init", "-q", "main")
    git(main, "commit", "-q", "--allow-empty", "-m", "first")
    git(main, "worktree", "add", "-q", "-b", "topic/other", str(worktree))
    git(worktree, "commit", "-q", "--allow-empty", "-m", "second")
    first, second = git(main, "rev-parse", "HEAD"), git(worktree, "rev-parse", "HEAD")
    for change in ("status", "pack-refs --all", "checkout -q --detach"):
        git(main, *change.split())
        assert [first, second] == [commit_of(each / ".git") for each in (main, worktree)], change


def test_without_a_checkout_there_is_no_commit(tmp_path):
    assert "" == commit_of(tmp_path / ".git")
