"""Recognizes when `peerdisco run` is called with the syntax of Disco's `run` command.

Such a call means the same as `peerdisco job submit`.
"""

import ast
import io
import symtable
import sys
from pathlib import Path
from typing import Any

import click

from peerdisco.cli.job_submit import submit

JOB_NAMES = frozenset({"map", "reduce", "pipeline"})
INPUT_NAMES = frozenset({"input", "inputs"})


class RunOrSubmit(click.Command):
    """A command that delegates to `job submit` if its arguments name a job and its input."""

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        if self._means_submit(args):
            return submit.make_context(info_name, args, parent, **extra)
        return super().make_context(info_name, args, parent, **extra)

    def _means_submit(self, args: list[str]) -> bool:
        values = _parse(submit, args)
        if values is None or "--help" in args:
            return False
        program = values.get("program")
        if isinstance(name := values.get("job_map"), str) and self._names_module(name, args):
            return False
        if not isinstance(program, str):
            return not sys.stdin.isatty()  # Standard input may contain a job pack.
        if not program.endswith(".py") or _parse(self, args) is None:
            return True
        try:
            source = _Source(Path(program))
        except OSError, SyntaxError, ValueError:
            return False
        if not source.is_script:
            return source.defines_job or source.may_import_job
        if "--" in args or not source.defines_job:
            return False
        has_inputs = isinstance(values.get("inputs"), tuple) and bool(values["inputs"])
        if not (has_inputs or source.has_input or _has_stdin()):
            return False
        click.echo(
            f"peerdisco: submitting only the job that {program} defines. To run the whole program "
            f"instead, use: peerdisco run {program} -- ARGUMENTS",
            err=True,
        )
        return True

    def _names_module(self, name: str, args: list[str]) -> bool:
        """Return True if `-m NAME` names a module to run, as in `python -m`.

        In Disco's syntax, the same option names a function instead.
        """
        values = _parse(self, args)
        if values is None or values.get("program") != name or ":" in name:
            return False
        project = values.get("project")
        path = Path(project if isinstance(project, str) else "", *name.split("."))
        arguments = values.get("arguments")
        has_job = isinstance(arguments, tuple) and bool(arguments) and "--" not in args
        return "." not in name or not has_job or path.is_dir() or Path(f"{path}.py").is_file()


class _Source:
    """The result of statically inspecting a Python file for a job definition and top-level code."""

    def __init__(self, path: Path, *, follows_imports: bool = True) -> None:
        tree = ast.parse(path.read_bytes())
        module = symtable.symtable(ast.unparse(tree), str(path), "exec")
        names = _bound_names(module)
        imports = [node for node in tree.body if isinstance(node, ast.ImportFrom)]
        if any(node.module == "functools" and "reduce" in ast.unparse(node) for node in imports):
            names.discard("reduce")
        subclasses = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.bases]
        for scope in module.get_children():
            if scope.get_name() in {node.name for node in subclasses}:
                names |= _bound_names(scope)
        bases = " ".join(ast.unparse(base) for node in subclasses for base in node.bases)
        aliases = {node.name for node in ast.walk(tree) if isinstance(node, ast.alias)}
        self.defines_job: bool = bool(names & JOB_NAMES) or "Job" in bases
        for node in imports if follows_imports else ():
            is_inherited = any(alias.name in ("*", *bases.split()) for alias in node.names)
            other = path.parent / f"{str(node.module).replace('.', '/')}.py"
            if is_inherited and other.is_file():
                self.defines_job |= _Source(other, follows_imports=False).defines_job
        self.may_import_job = bool(subclasses) or "*" in aliases
        self.has_input = bool(names & INPUT_NAMES)
        self.is_script = any(map(_is_action, tree.body))


def _bound_names(scope: symtable.SymbolTable) -> set[str]:
    symbols = scope.get_symbols()
    return {symbol.get_name() for symbol in symbols if symbol.is_assigned() or symbol.is_imported()}


def _is_action(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Expr):
        return isinstance(statement.value, ast.Call)
    return isinstance(statement, ast.If | ast.For | ast.While | ast.With | ast.Try)


def _parse(command: click.Command, args: list[str]) -> dict[str, Any] | None:
    """Parse a command's arguments, and return the raw values without type conversion.

    Returns None if the arguments contain an unknown option.
    """
    try:
        return command.make_parser(click.Context(command)).parse_args(list(args))[0]
    except click.UsageError:
        return None


def _has_stdin() -> bool:
    """Return True if standard input contains a list of job inputs.

    The text that was read is put back, so that `job submit` can read it again.
    """
    listed = "" if sys.stdin.isatty() else sys.stdin.read()
    sys.stdin = io.StringIO(listed)
    return bool(listed.strip())
