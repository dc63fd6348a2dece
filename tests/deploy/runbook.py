"""Runs the runbooks of the manual, as they are printed.

A page's `sh runbook` blocks run in order, in one shell on the workstation. The output of a block must contain each line
of the `text expect` block after it, in which `…` stands for any text.
"""

import contextlib
import re
from collections.abc import Callable, Iterator

from harness import ROOT, eventually

END_OF_BLOCK = "-- end of block --"

# Each put is a new process, which reads the CA again and makes a new handshake.
WRITER = """
rm -f stop stopped
(until [ -e stop ]; do quoring add writes 1 >/dev/null && echo passed; sleep 0.2; done; touch stopped) &>writes.log &
"""

# Runs a script on the workstation, and returns its output.
Shell = Callable[[str], str]


def follow(shell: Shell, page: str, edit: Callable[[str], str] = str, heading: str | None = None) -> None:
    """Runs the blocks of a page, or only those between one heading and the next."""
    text = (ROOT / "docs/operations" / page).read_text()
    if heading:
        text = next(part for part in re.split(r"\n##+ ", text) if part.startswith(f"{heading}\n"))
    blocks, previous = [], None
    for indent, kind, body in re.findall(r"^( *)```([^\n]*)\n(.*?)^\1```$", text, re.DOTALL | re.MULTILINE):
        body = re.sub(f"(?m)^{indent}", "", body)
        if kind == "sh runbook":
            blocks.append((edit(body), []))
        elif (previous, kind) == ("sh runbook", "text expect"):
            blocks[-1][1].extend(edit(body).splitlines())
        previous = kind
    assert blocks, f"{page} has no runbook"
    # `set -e` overlooks a failure in the middle of `a && b`.
    output = shell("".join(f"{script}[ $? = 0 ]; echo '{END_OF_BLOCK}'\n" for script, _ in blocks))
    for (script, expected), printed in zip(blocks, output.split(END_OF_BLOCK)[:-1], strict=True):
        for line in expected:
            pattern = ".*".join(map(re.escape, line.split("…")))
            assert re.search(pattern, printed), f"{page}:\n{script}printed\n{printed}\nwithout {line!r}"


@contextlib.contextmanager
def no_write_fails(shell: Shell) -> Iterator[None]:
    shell(WRITER)
    try:
        yield
    finally:
        shell("touch stop")
    log = eventually(lambda: shell("[ -e stopped ]; cat writes.log"))
    assert set(log.splitlines()) == {"passed"}, log
