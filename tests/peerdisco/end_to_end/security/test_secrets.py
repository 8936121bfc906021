"""Secrets and `env` reach the tasks of every kind of job, and secrets go nowhere else."""

import os
import subprocess
import sys
import urllib.error
import urllib.request
import uuid
import warnings
from pathlib import Path

import pytest

import peerdisco as library
from peerdisco import BadJob, Executor, Job, JobError
from tests.examples.code_blocks import blocks

BOTH = {"secrets": {"API_KEY": "ada-key"}, "env": {"MODEL": "small"}}


def settings(*_):
    return [(os.environ.get("MODEL"), len(os.environ.get("API_KEY", "")))]


def leak(*_):
    key = os.environ["API_KEY"]
    print("sending", key)
    warnings.warn(f"weak: {key}", stacklevel=1)
    raise ValueError(f"refused: {key}", {"sent": key})


def test_env_and_secrets_reach_every_kind_of_job_and_no_other_job(cluster, peerdisco, three):
    peerdisco("secret", "set", "ada-key", stdin="\ufeff12345\n\r\n", peer=three[1].http)
    expected = [("small", 6)]
    assert expected == list(
        Job("kinds", cluster).run(input=["raw://a"], map=settings, **BOTH).result()
    )
    assert [expected] == list(library.map(settings, [1], peer=cluster, **BOTH))
    with Executor(peer=cluster, **BOTH) as executor:
        assert expected == executor.submit(settings).result()
    command = ("map", "--secrets", "API_KEY=ada-key", 'printf "$API_KEY{}" | wc -c', ":::", "x")
    assert "7" == peerdisco(*command, peer=three[2].http).stdout.strip()
    assert [[(None, 0)]] == list(library.map(settings, [1], peer=cluster))
    pytest.importorskip("duckdb")
    rows = library.from_items([1], peer=cluster).map(lambda _: str(settings()))
    assert [str(expected)] == list(rows.collect(**BOTH))
    assert [str([(None, 0)])] == list(rows.collect())


@pytest.mark.quick
def test_a_missing_secret_is_refused_at_submission(cluster, peerdisco, three):
    cluster.secrets.set("GONE", "value")
    assert "GONE" in [one["name"] for one in peerdisco.json("secret", "list", peer=three[1].http)]
    peerdisco("secret", "rm", "GONE", peer=three[2].http)
    with pytest.raises(BadJob, match="peerdisco secret set GONE"):
        library.map(settings, [1], peer=cluster, secrets=["GONE"])
    assert "is empty" in peerdisco("secret", "set", "GONE", peer=three[0].http, code=None).stderr


def test_env_counts_for_cache_and_remember_and_the_value_of_a_secret_does_not(cluster):
    def cached(**options):
        job = Job("cached", cluster).run(input=["raw://a"], map=settings, cache=True, **options)
        return list(job.result())

    def remembered(**options):
        return next(
            iter(library.map(settings, [1], peer=cluster, remember="secrets:answers", **options))
        )

    for value in ("12345", "a longer value"):
        cluster.secrets.set("ada-key", value)
        assert [("small", 5)] == cached(**BOTH) == remembered(**BOTH)
    changed = BOTH | {"env": {"MODEL": "large"}}
    assert [("large", 14)] == cached(**changed)
    with pytest.raises(BadJob, match="accept_remembered"):
        remembered(**changed)


@pytest.mark.filterwarnings("ignore:weak")
def test_a_value_is_in_no_file_backup_or_response(nodes, connect_to, peerdisco, tmp_path):
    node, key = nodes("only"), f"sk-{uuid.uuid4().hex}"
    cluster = connect_to(node)
    cluster.secrets.set("API_KEY", key)
    options = {"input": ["raw://a"], "map": leak, "secrets": ["API_KEY"]}
    with pytest.raises(JobError, match=r"refused: \*{35}"):
        Job("failing", cluster).run(**options).wait()
    skipping = Job("skipping", cluster).run(**options, max_bad_records=1)
    skipping.wait()
    seen = [repr(skipping.bad_records())]
    for limits in ({}, {"concurrency": 2}):
        (error,) = library.map(
            leak, [1], peer=cluster, secrets=["API_KEY"], return_exceptions=True, **limits
        )
        assert (ValueError, {"sent": "*" * 35}) == (type(error), error.args[1])
    command = ("map", "--secrets", "API_KEY", "env; env >&2; exit {}", ":::", "1")
    seen.append(repr(peerdisco(*command, peer=node.http, code=1)))
    ends = ("", "/events", "/errors", "/description", "/pack", "/results/download?format=csv")
    paths = ["secrets", *(f"jobs/{job.name}{end}" for job in cluster.jobs().jobs for end in ends)]
    seen += [str(fetch(f"http://{node.http}/api/v1/{path}")) for path in paths]
    assert any(f"sending {'*' * 35}" in text for text in seen)
    assert [] == [text for text in seen if key in text]
    cluster.append("kept", [["raw://a"]])
    peerdisco("backup", "create", str(tmp_path / "backup"), peer=node.http)
    node.stop()
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert [] == [path for path in files if key.encode() in path.read_bytes()]

    next(tmp_path.rglob("cluster.secret")).write_text(os.urandom(32).hex())
    node.start(None)
    node.wait_ready()
    with pytest.raises(BadJob, match="an earlier cluster secret"):
        Job("later", connect_to(node)).run(**options)


def fetch(url):
    try:
        response = urllib.request.urlopen(url, timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.read()


@pytest.mark.quick
def test_an_inline_job_takes_secrets_from_the_program_and_restores_its_environment(monkeypatch):
    options = {"input": ["raw://a"], "map": settings, "runner": "inline", **BOTH}
    with pytest.raises(BadJob, match="set API_KEY there"):
        Job("inline").run(**options)
    monkeypatch.setenv("API_KEY", "123")
    assert [("small", 3)] == list(Job("inline").run(**options).result())
    assert [(None, 3)] == settings()


CHANGING = """
import tempfile
maps = []
for model in ("first", "second", None):
    os.environ.update(MODEL=model) if model else os.environ.pop("MODEL")
    maps.append(peerdisco.map(lambda _: os.environ.get("MODEL"), [1]))
assert [list(one)[0] for one in maps] == ["first", "second", None]
subprocess.run(["grep", "-rls", os.environ["OPENAI_API_KEY"], tempfile.gettempdir()])
"""


@pytest.mark.ci
def test_without_a_cluster_each_job_sees_the_current_environment(tmp_path):
    page = (Path(__file__).parents[4] / "docs/secrets.md").read_text(encoding="utf-8")
    variables = {
        "PEERDISCO": ":embedded:",
        "OPENAI_API_KEY": uuid.uuid4().hex,
        "TMPDIR": str(tmp_path),
    }
    program = f"import subprocess\n{blocks(page, 'python')}{CHANGING}"
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    # grep would add the names of the files that contain the key.
    assert (0, blocks(page, "text")) == (done.returncode, done.stdout), done.stderr
