"""`.ci/docs` on a small manual, in a folder that is no git repository."""

import shutil
import tempfile
import unittest
from pathlib import Path

from test_scripts import CI, run

INDEX = """# Manual

## Users

| page |
|---|
| [The guide](guide.md) |

## Operators

| page |
|---|
| [Threats](../SECURITY.md) |
"""

GITHUB_MARKDOWN = r"""
## The `--keep` flag

1. outer
   - inner

   ```text expect
   - [no link](../SECURITY.md)
   ```
2. second, from version
   12. This is no item.

| command |
|---|
| `on\|off` |
"""


class Site(unittest.TestCase):
    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in ".ci/tools", "docs", "src":
            (self.dir / folder).mkdir(parents=True)
        for name in "mkdocs.yml", ".ci/docs", ".ci/docs_hook.py", ".ci/tools/python-tool":
            shutil.copy(CI.parent / name, self.dir / name)
        (self.dir / "docs/README.md").write_text(INDEX)
        (self.dir / "SECURITY.md").write_text("# Threats\n\n[back](docs/guide.md#guide)\n")
        (self.dir / "src/lib.rs").write_text("type Unsearched = Vec<u8>;\n")

    def build(self, guide, status=0):
        (self.dir / "docs/guide.md").write_text(f"# Guide\n\n{guide}\n")
        ended = run(self.dir / ".ci/docs")
        self.assertEqual(ended.returncode, status, ended.stderr)
        return ended.stderr

    def built(self, path):
        return (self.dir / "target/site" / path).read_text()

    def test_markdown_means_what_it_means_on_github(self):
        self.build(GITHUB_MARKDOWN)
        page = self.built("guide/index.html")
        self.assertIn('id="the---keep-flag"', page)
        self.assertRegex(page, r"(?s)<ol>.*outer.*<ul>.*inner.*</ul>.*<pre.*</pre>.*<li>.*second.*</ol>")
        self.assertIn("<code>- [no link](../SECURITY.md)\n</code>", page)
        self.assertIn("12. This is no item.", page)
        self.assertIn("<code>on|off</code>", page)
        self.assertIn(">The guide</a>", page)

    def test_linked_files_are_published_and_only_pages_are_searched(self):
        self.build("[`src`](../src), [script](../.ci/docs), [threats](../SECURITY.md#threats)")
        for link in "src.html", "dot-ci/docs.html", "SECURITY/#threats":
            self.assertIn(f'href="../source/{link}"', self.built("guide/index.html"))
        self.assertIn('href="src/lib.rs.html"', self.built("source/src.html"))
        self.assertIn("Vec&lt;u8&gt;", self.built("source/src/lib.rs.html"))
        self.assertIn("Threats", self.built("search/search_index.json"))
        self.assertNotIn("Unsearched", self.built("search/search_index.json"))

    def test_a_broken_link_or_anchor_fails_the_build(self):
        links = ["a.md", "../src/b.rs", "../c", "/d", "#e", "README.md#f", "../SECURITY.md#g"]
        errors = self.build(" ".join(f"[link]({link})" for link in links), status=1)
        for link in links:
            self.assertRegex(errors, f"WARNING.*{link.removeprefix('../')}'")

    def test_a_page_that_is_not_listed_fails_the_build(self):
        (self.dir / "docs/forgotten.md").write_text("# Forgotten\n")
        self.assertIn("forgotten.md", self.build("", status=1))

    def test_the_change_to_the_search_fits_this_version_of_mkdocs(self):
        self.build("")
        self.assertIn("lunr.tokenizer(query)", self.built("search/worker.js"))
