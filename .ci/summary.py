"""Prints the summary of a run, and exits with 1 unless the run has passed: summary.py REPORT

Each line of the report has a kind, a name and a detail, with tabs between them:

    planned   a step that the run means to take
    step      a step that has ended; the detail is `passed` or `FAILED`, and its seconds
    passed    a test; the detail is its seconds, if they are known
    failed    a test; it has one such line for each line of its panic
    skipped   a test that this machine could not run; the detail says why
    unchecked the same for another check
    ignored   the same for a test that belongs to another command; it does not count if another step ran it
"""

import os
import sys
from collections import defaultdict
from pathlib import Path

SHOWN_CHARS = 300
SLOWEST_SHOWN = 30


def duration(seconds: int) -> str:
    return f"{seconds // 60:3} min {seconds % 60:2} s"


def summarise(report: str) -> bool:
    kinds: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for line in filter(None, report.split("\n")):
        kind, name, detail = line.split("\t", 2)
        kinds[kind][name].append(detail)

    if os.environ.get("TEST_TIMES"):
        times = [(float(time or 0), name) for name, all_times in kinds["passed"].items() for time in all_times]
        print("\n== The slowest tests")
        for time, name in sorted(times, reverse=True)[:SLOWEST_SHOWN]:
            print(f"{time:8.1f} s  {name}")

    print("\n== Summary")
    total, has_passed = 0, not kinds["failed"]
    for name in kinds["planned"]:
        if name in kinds["step"]:
            verdict, seconds = kinds["step"][name][0].split()
            print(f"{verdict:8}{duration(int(seconds))}  {name}")
            total += int(seconds)
        else:
            verdict = "NOT RUN"
            print(f"{verdict:22}{name}: the run has stopped before the end of this step")
        has_passed &= verdict == "passed"
    print(f"{'total':8}{duration(total)}")

    ran = {*kinds["passed"], *kinds["failed"], *kinds["skipped"], *kinds["planned"]}
    not_run = {name: why for name, why in kinds["ignored"].items() if name not in ran}
    not_run |= kinds["skipped"] | kinds["unchecked"]
    for why in sorted({whys[0] for whys in not_run.values()}):
        print(f"\nNot run ({why}):", *(name for name, whys in not_run.items() if whys[0] == why), sep="\n    ")
    for name, lines in kinds["failed"].items():
        print(f"\nFAILED: {name}", *(line[:SHOWN_CHARS] for line in lines), sep="\n    ")

    passed = sum(map(len, kinds["passed"].values()))
    print(f"\nTests: {passed} passed, {len(kinds['failed'])} failed, {len(not_run)} skipped")
    # .ci/run repeats these names last, because many readers of its log see only the end.
    if failures := os.environ.get("QUORING_FAILURES"):
        steps = [name for name, details in kinds["step"].items() if details[0].startswith("FAILED")]
        with Path(failures).open("a") as file:
            file.writelines(f"FAILED: {name}\n" for name in [*steps, *kinds["failed"]])
    print("The run has passed." if has_passed else "The run has FAILED.")
    return has_passed


if __name__ == "__main__":
    sys.exit(not summarise(Path(sys.argv[1]).read_text(errors="replace")))
