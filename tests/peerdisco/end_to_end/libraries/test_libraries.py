"""Programs whose libraries real nodes lack, or have in another version."""

import os
import shutil
import subprocess
import sys
import textwrap

import pytest

from peerdisco.demo.nodes import DaemonProcess, join_token_of


def install(folder, module, name, version):
    """Install a module as pip would."""
    for old in folder.glob(f"{name}-*"):
        shutil.rmtree(old)
    (folder / f"{name}-{version}.dist-info").mkdir(parents=True)
    (folder / f"{module}.py").write_text(f"def version():\n    return {version!r}\n")
    info = folder / f"{name}-{version}.dist-info"
    (info / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
    (info / "RECORD").write_text(f"{module}.py,,\n")


class Site:
    """Two nodes and a client, each with a folder of its own on PYTHONPATH."""

    def __init__(self, root):
        self.root = root
        self.nodes = [DaemonProcess(root, name, ("--slots", "1")) for name in ("one", "two")]

    def folder(self, name):
        folder = self.root / f"of-{name}" / "site-packages"
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def install(self, module, **versions):
        for place, version in versions.items():
            install(self.folder(place), module, f"py_{module}", version)

    def run(self, source, *arguments):
        """What a program prints, as its two streams."""
        (self.root / "program.py").write_text(textwrap.dedent(source))
        variables = {"PEERDISCO": self.nodes[0].http, "PYTHONPATH": str(self.folder("client"))}
        done = subprocess.run(
            [sys.executable, *(arguments or ["program.py"])],
            cwd=self.root,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return done.stdout, done.stderr


@pytest.fixture(scope="module")
def site(tmp_path_factory, until):
    site = Site(tmp_path_factory.mktemp("libraries"))
    try:
        for node in site.nodes:
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("PYTHONPATH", str(site.folder(node.name)))
                node.start(None if node is site.nodes[0] else join_token_of(site.nodes[0]))
            node.wait_ready()
        until(lambda: all(node.is_ready(2) for node in site.nodes), "both nodes")
        yield site
    finally:
        for node in site.nodes:
            node.stop()


def test_a_job_fails_until_its_library_is_installed_and_then_runs_only_there(site):
    program = """
        import alpha
        from peerdisco import Job
        from peerdisco.functions import Task
        job = Job("a").run(input=["raw://x"] * 6, map=lambda *_: [(Task.host, alpha.version())])
        print(set(job.result()))
    """
    site.install("alpha", client="1.0")
    advice = "one, two cannot import alpha (package py-alpha). Install it there (pip install py-a"
    assert advice in (said := site.run(program)[1])
    assert f"with its Python: {sys.executable} -m pip install py-alpha==1.0)" in said
    site.install("alpha", two="1.0")
    assert ("{('two', '1.0')}\n", "") == site.run(program)


def test_a_program_is_warned_of_another_version_once(site):
    site.install("beta", client="2.0", one="1.0", two="1.0")
    out, err = site.run("""
        import beta, peerdisco
        for _ in range(3):
            job = peerdisco.Job("b").run(input=["raw://x"], map=lambda *_: [(beta.version(), 1)])
            print(*job.result())
        with peerdisco.Executor() as executor:
            print(executor.submit(beta.version).result())
    """)
    assert "('1.0', 1)\n" * 3 + "1.0\n" == out
    heading, columns, row = err.splitlines()
    assert "WARNING: nodes have other versions" in heading
    assert ("  library  client  nodes", "  py-beta  2.0     1.0 on ") == (columns, row[:26])


def test_imports_of_a_lazily_imported_user_module_are_sent_too(site):
    out, _ = site.run("""
        import pathlib, sys, tempfile
        import peerdisco

        def count(*_):
            import helpers
            yield helpers.answer(), 1

        with tempfile.TemporaryDirectory() as folder:
            pathlib.Path(folder, "tools.py").write_text("ANSWER = 42")
            source = "import tools\\ndef answer(): return tools.ANSWER"
            pathlib.Path(folder, "helpers.py").write_text(source)
            sys.path.append(folder)
            job = peerdisco.Job("own").run(input=["raw://x"], map=count)
        print(list(job.result()))
    """)
    assert "[(42, 1)]" == out.strip()


def test_an_import_inside_a_function_may_be_optional_and_else_gets_advice(site):
    site.install("gamma", client="1.0")
    out, err = site.run("""
        import peerdisco

        def optional(_):
            try:
                import gamma
            except ImportError:
                return "without"

        def needed(*_):
            import gamma

        print(*peerdisco.map(optional, [1]))
        job = peerdisco.Job("c").run(input=["raw://x"], map=needed)
        for result in (job.result, lambda: list(peerdisco.map(needed, [1]))):
            try:
                result()
            except ModuleNotFoundError as error:
                print(error, "|", *(note for note in error.__notes__ if "packages=" in note))
    """)
    first, *failures = out.splitlines()
    assert ("without", 2, "") == (first, len(failures), err)
    for line in failures:
        assert line.startswith("No module named 'gamma' | Node ")
        assert "cannot import gamma (package py-gamma). Install it there" in line


def test_later_calls_of_an_executor_bring_their_own_libraries(site):
    site.install("delta", client="1.0", two="1.1")
    site.install("epsilon", client="1.0")
    out, err = site.run("""
        import delta, epsilon, peerdisco
        with peerdisco.Executor() as executor:
            print(executor.submit(abs, -1).result())
            print({one.result() for one in [executor.submit(delta.version) for _ in range(8)]})
            lacking, other = executor.submit(epsilon.version), executor.submit(delta.version)
            print(other.result(), repr(lacking.exception()), *lacking.exception().__notes__)
    """)
    assert out.startswith("1\n{'1.1'}\n1.1 ModuleNotFoundError(\"No module named 'epsilon'\")"), err
    assert f"{sys.executable} -m pip install py-epsilon==1.0" in out
    assert 1 == err.count("py-delta  1.0     1.1 on two")


def test_the_layer_for_disco_and_the_command_line_are_checked_too(site):
    site.install("zeta", client="1.0")
    program = """
        import zeta

        def map(line, params):
            yield zeta.version(), 1

        if __name__ == "__main__":
            from disco.core import Job
            Job().run(input=["raw://x"], map=map).wait()
    """
    submit = ("peerdisco", "job", "submit", "program.py", "raw://x", "--wait")
    for arguments in (("peerdisco.disco", "program.py"), submit):
        assert "one, two cannot import zeta" in site.run(program, "-m", *arguments)[1]


def test_joblib_runs_its_calls_where_their_library_is(site):
    pytest.importorskip("joblib")
    site.install("eta", client="1.0", two="1.0")
    out, err = site.run("""
        import eta, joblib, peerdisco.joblib
        with joblib.parallel_config(backend="peerdisco", n_jobs=2):
            print(set(joblib.Parallel()(joblib.delayed(eta.version)() for _ in range(20))))
    """)
    assert ("{'1.0'}\n", "") == (out, err)
