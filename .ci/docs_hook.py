"""Lets MkDocs render the manual, which is written for GitHub. MkDocs calls the functions named `on_…`.

The manual links to files outside docs/. The site gets a copy of each such file, so that it needs no repository to link
to. A link to a missing file stays as it is, and MkDocs reports it.
"""

import html
import os
import re
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"

# The first alternative consumes fences and code spans, in which brackets make no link.
CODE_OR_LINK = re.compile(r"(`+).*?\1|\]\((?P<path>[^\s:#)/][^\s:#)]*)(?=[#)])", re.DOTALL)
LIST_MARKER = re.compile(r"(?:[-*]|\d+\.) +")

# This splits a query into words, because Lunr's own syntax finds nothing for `--keep` or `/workers`. It also lowers the
# scores of the contributors' pages, which would otherwise hide the users' pages on the same subject.
SEARCH = """index.query((terms) => terms.term(lunr.tokenizer(query).map(lunr.trimmer)))
    .map(({ ref, score }) => ({ ref, score: /^(internals|source)[/]/.test(ref) ? score / 3 : score }))
    .sort((a, b) => b.score - a.score)"""


def site_path(path: Path) -> str:
    """Returns the name by which MkDocs knows a file or folder of the repository."""
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    # Many web servers hide names that begin with a dot.
    name = f"source/{path.relative_to(ROOT).as_posix()}".replace("/.", "/dot-")
    # MkDocs indexes only Markdown, so source code stays out of the search.
    return name if path.suffix == ".md" else f"{name}.html"


def github_anchor(heading: str, separator: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", separator)


def convert_blocks(markdown: str) -> Iterator[str]:
    """Yields a page's lines, with lists, fences and tables in the form that Python-Markdown needs."""
    # These are the columns at which the text of each open list item begins.
    items: list[int] = []
    is_in_fence = False
    for previous, line in pairwise(["", *markdown.splitlines()]):
        text, depth = line.lstrip(" "), len(items)
        if text and not is_in_fence:
            items = [column for column in items if column <= len(line) - len(text)]
        # GitHub nests by the width of the item's marker, and Python-Markdown by four spaces.
        converted = "    " * len(items) + line[items[-1] if items else 0 :]
        if text.startswith("```"):
            is_in_fence = not is_in_fence
            # The word after the language, as in "sh test", is for the tests.
            converted = re.sub(r"(```\w*).*", r"\1", converted)
        elif not is_in_fence and previous and len(items) == depth and re.match(r"(?!1\.)\d+\. ", text):
            # A wrapped sentence ends with this number. Only "1." can begin a list inside a paragraph.
            converted = converted.replace(".", r"\.", 1)
        elif not is_in_fence and (marker := LIST_MARKER.match(text)):
            items.append(len(line) - len(text) + marker.end())
            # Python-Markdown takes an item right after a paragraph for a part of that paragraph.
            yield ""
        elif not is_in_fence and text.startswith("|"):
            # Python-Markdown would show the backslash.
            converted = re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), converted)
        yield converted


def convert_page(page: Path, link_to: Callable[[Path], str]) -> str:
    def relink(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        return f"]({link_to(target)}" if target.exists() and target.is_relative_to(ROOT) else match[0]

    return "\n".join(convert_blocks(CODE_OR_LINK.sub(relink, page.read_text("utf-8"))))


def source_page(path: Path, link_to: Callable[[Path], str]) -> str:
    """Returns HTML with a file's text, or with links to a folder's source files."""
    if path.is_dir():
        # A work tree may also have caches and editors' files, which an archive lacks.
        entries = [it for it in sorted(path.iterdir()) if not re.match(r"\.|(__pycache__|node_modules)$", it.name)]
        body = "\n".join(f'<a href="{html.escape(link_to(it))}">{html.escape(it.name)}</a>' for it in entries)
        # MkDocs serves a page as a folder, and corrects only the links that stand in Markdown.
        body = re.sub(r'(/README)?\.md">', '/">', body)
    else:
        body = html.escape(path.read_text("utf-8", errors="replace"))
    title = html.escape(path.relative_to(ROOT).as_posix())
    return f'<!doctype html>\n<meta charset="utf-8">\n<title>{title}</title>\n<h1>{title}</h1>\n<pre>{body}</pre>\n'


def on_config(config: MkDocsConfig) -> None:
    """Makes a menu of each section of docs/README.md, with the pages that begin the rows of its table."""
    config.mdx_configs["toc"] = {"slugify": github_anchor}
    config.nav = []
    for section in (DOCS / "README.md").read_text("utf-8").split("\n## ")[1:]:
        rows = re.findall(r"^\| \[(.+?)\]\((.+?)\)", section, re.MULTILINE)
        if pages := [{title: site_path((DOCS / path).resolve())} for title, path in rows]:
            config.nav.append({section.splitlines()[0]: pages})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Converts every page, and adds the files outside docs/ that links lead to."""
    paths = [DOCS / file.src_uri for file in files.documentation_pages()]

    def publish(path: Path) -> None:
        name = site_path(path)

        def link_to(target: Path) -> str:
            if not target.is_relative_to(DOCS) and target not in paths:
                paths.append(target)
            return os.path.relpath(site_path(target), Path(name).parent)

        content = convert_page(path, link_to) if path.suffix == ".md" else source_page(path, link_to)
        if file := files.get_file_from_path(name):
            file.content_string = content
        else:
            files.append(File.generated(config, name, content=content, inclusion=InclusionLevel.NOT_IN_NAV))

    # The list grows during the loop, because an added file may have links too.
    for path in paths:
        publish(path)


def on_post_build(config: MkDocsConfig) -> None:
    """Replaces the query in the search of MkDocs."""
    worker = Path(config.site_dir, "search/worker.js")
    worker.write_text(worker.read_text("utf-8").replace("index.search(query)", SEARCH), "utf-8")
