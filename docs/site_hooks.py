"""MkDocs hooks that build the website from the Markdown files of the whole repository.

Pages keep their paths within the repository, so the same relative links work on the website and in
a source browser.
"""

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]
FOLDERS = (
    "benchmarks", "common", "deploy", "dht_storage", "docs", "election", "gossip", "peerdisco",
    "simulations", "webui",
)  # fmt: skip
SUFFIXES = (".md", ".png", ".svg")
RELATIVE_LINK = re.compile(r"\[([^\[\]]+)\]\((?![a-z]+:)([^)#\s]+)\)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Replace the contents of `docs/` with the pages and images of the whole repository."""
    site_files = Files([file for file in files if file.src_dir != config.docs_dir])
    paths = list(ROOT.glob("*.md"))
    for folder in FOLDERS:
        paths += [path for path in (ROOT / folder).rglob("*") if path.suffix in SUFFIXES]
    for path in sorted(paths):
        name = path.relative_to(ROOT).as_posix()
        site_files.append(File(name, str(ROOT), config.site_dir, config.use_directory_urls))
    return site_files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Show links to source files as paths, because the website does not contain the source."""
    folder = (ROOT / page.file.src_uri).parent

    def replace_link(link: re.Match[str]) -> str:
        text = link[1]
        target = (folder / link[2]).resolve()
        if target.suffix in SUFFIXES or not target.exists():
            return link[0]  # MkDocs reports the link if it is broken.
        if target.name in text:
            return text
        return f"{text} (`{target.relative_to(ROOT)}`)"

    return RELATIVE_LINK.sub(replace_link, markdown)
