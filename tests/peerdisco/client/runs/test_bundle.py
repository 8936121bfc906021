"""Which files are sent with a run, and which warnings name those that stay behind."""

from pathlib import Path

import pytest

import peerdisco
from peerdisco.client.runs.bundle import Bundle

pytestmark = pytest.mark.quick


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)

    return write


def test_a_project_follows_the_rules_of_git(write):
    sent = ["jobs/load.py", ".gitignore", "keep.log", "etl/__init__.py", "etl/.gitignore"]
    sent += ["etl/data/a.csv", "etl/b.log"]
    left = [".env", "etl/.env.local", "a.log", "data/a.csv", "etl/local.py", "key.pem", "sub/.git"]
    left += ["venv/pyvenv.cfg", "etl/__pycache__/a.pyc", "notes.txt"]
    write({f"team/{name}": "" for name in sent + left})
    write({".git/info/exclude": "notes.txt", ".gitignore": "*.pem"})
    write(
        {"team/.gitignore": "*.log\n!keep.log\n/data/", "team/etl/.gitignore": "local.py\n!b.log"}
    )
    Path("team/etl/loop").symlink_to("..")
    script = Bundle(Path("team/jobs/load.py"), (), (), project=Path("team"))
    assert (sorted(script.files), script.command) == (sorted(sent), ["jobs/load.py"])

    write({"team/etl/__main__.py": "from . import local"})
    module = Bundle(Path("etl"), (), (), module=True, project=Path("team"))
    assert "etl/local.py" not in module.files
    assert "refers to team/etl/local.py," in next(module.list_warnings([]))


@pytest.mark.parametrize(
    ("source", "named"),
    [
        ("read(here / 'settings.ini')", "settings.ini"),
        ("glob('queries/*.sql')", "queries/a.sql"),
        ("open(f'queries/{name}.sql')", "queries"),
        ("os.listdir(os.path.join(here, 'queries'))", "queries"),
        ("here.rglob('*.sql')", "queries/a.sql"),
        ("load_dotenv()", ".env"),
        ("import sys; sys.path.append(other); import our_helpers", "our_helpers"),
        ("'''See settings.ini'''\nrow['queries'], '.'.join(a), a.split('/'), 'tag://a', '*'", None),
    ],
)
def test_files_that_the_program_names_are_reported(write, source, named):
    write({"settings.ini": "", "queries/a.sql": "", ".env": "", "a.py": source})
    warnings = list(Bundle(Path("a.py"), (), ()).list_warnings([]))
    assert len(warnings) == bool(named)
    assert all(f" {named}, which" in warning and "--file" in warning for warning in warnings)
    complete = Bundle(Path("a.py"), ["settings.ini", "queries", ".env"], ())
    assert len(list(complete.list_warnings(["settings.ini"]))) == (named == "our_helpers")


@pytest.mark.parametrize(
    ("program", "options", "error"),
    [
        ("etl/daily.py", {}, "use -m etl.daily"),
        ("etl", {"module": True}, "nor etl/__main__.py"),
        ("absent", {"module": True}, "cannot run the module absent"),
        ("etl/daily.py", {"module": True}, "takes the name of a module"),
        ("a.py", {"project": Path("etl")}, "outside the project"),
    ],
)
def test_a_program_that_cannot_start_is_refused(write, program, options, error):
    write({"etl/__init__.py": "", "etl/daily.py": "from . import x", "a.py": ""})
    with pytest.raises(peerdisco.BadJob, match=error):
        Bundle(Path(program), (), (), **options)
