"""The files that a run's program leaves are kept with the run, and clients fetch them."""

import io
import os
import tarfile

import pytest

import peerdisco
from peerdisco.client.jobs import kept_files
from peerdisco.client.runs.project import list_project
from peerdisco.spec.reports import run_logs
from peerdisco.worker import left_files
from peerdisco_common.urls import blob_id

SECRET = "correct horse/battery"


def read_all(folder):
    files = (path for path in folder.rglob("*") if not path.is_dir())
    return {str(path.relative_to(folder)): path.read_text() for path in files}


@pytest.mark.ci
def test_regular_files_are_kept_until_the_run_is_purged(start, finish, cluster, nodes, tmp_path):
    (tmp_path / "unchanged.txt").write_text("sent")
    (tmp_path / "state.txt").write_text("1")
    source = """
        os.mkdir("out")
        pathlib.Path("out/report.csv").write_text("total,42")
        pathlib.Path("state.txt").write_text("2")
        os.symlink(folder / "unchanged.txt", "link")
        os.symlink(folder, "linked-folder")
        os.mkfifo("pipe")
        sys.exit(3)
    """
    run = start(source, files=[tmp_path / "unchanged.txt", tmp_path / "state.txt"])
    folder = run.fetch_files(tmp_path / "project")
    assert folder == tmp_path / "project" / run.name
    assert read_all(folder) == {"out/report.csv": "total,42", "state.txt": "2"}
    assert "not regular files: pipe, " in finish(run).stderr
    assert run.fetch_files(folder.parent).name == f"{run.name}.2"
    assert list_project(folder.parent) == []

    tag = run_logs.files_tag(run.name)
    viewer = peerdisco.connect(cluster.tokens.create(read_only=True).client)
    with pytest.raises(peerdisco.Refused, match="read-only"):
        peerdisco.Run(run.name, viewer).fetch_files(tmp_path)
    with pytest.raises(peerdisco.Refused):
        viewer.open_blob(blob_id(cluster.tag(tag).urls[0][0])).read()
    run.purge()
    assert not peerdisco.DDFS(cluster).exists(tag)


def test_a_run_without_files_creates_no_folder(start, tmp_path):
    run = start("open('scratch', 'w').close()\nos.remove('scratch')")
    assert run.fetch_files(tmp_path / "fetched") is None
    assert not (tmp_path / "fetched").exists()


@pytest.mark.ci
def test_a_file_with_a_secret_is_dropped_and_named(start, finish, cluster, tmp_path):
    cluster.secrets.set("KEPT_FILES_KEY", SECRET)
    source = f"""
        import urllib.parse
        key = os.environ["KEPT_FILES_KEY"]
        pathlib.Path("plain.log").write_text("x" * ({left_files.BLOCK_BYTES} - 5) + key)
        pathlib.Path("url.log").write_text(urllib.parse.quote(key, safe=""))
        pathlib.Path("report.txt").write_text("correct horse")
    """
    run = start(source, secrets=["KEPT_FILES_KEY"])
    result = finish(run)
    cluster.secrets.remove("KEPT_FILES_KEY")
    assert result.status == 0
    assert "they contain a secret: url.log, plain.log" in result.stderr
    assert read_all(run.fetch_files(tmp_path)) == {"report.txt": "correct horse"}


def test_beyond_the_limit_the_small_files_and_the_jobs_survive(start, finish, cluster, tmp_path):
    source = """
        def wait_for(path):
            while not path.exists():
                time.sleep(0.05)
        peerdisco.map(wait_for, [folder / "go"])
        open("huge", "w").truncate(1 << 40)
        pathlib.Path("report.txt").write_text("small")
    """
    run = start(source)
    with pytest.raises(peerdisco.JobError, match="these are lost: huge"):
        run.wait()
    result = finish(run)
    assert (result.status, result.attempts) == (0, 1)
    assert read_all(run.fetch_files(tmp_path)) == {"report.txt": "small"}
    (tmp_path / "go").touch()
    peerdisco.Job(result.jobs[0], cluster).wait()


@pytest.mark.parametrize("name", ["../outside", "link"])
def test_an_archive_cannot_write_outside_its_folder(name, tmp_path):
    archive = io.BytesIO()
    member = tarfile.TarInfo(name)
    if name == "link":
        member.type, member.linkname = tarfile.SYMTYPE, str(tmp_path)
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(member)
    archive.seek(0)
    with pytest.raises(tarfile.TarError):
        kept_files._extract(archive, "", tmp_path / "folder", {})
    assert not os.listdir(tmp_path)
