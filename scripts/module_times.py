#!/usr/bin/env python3
"""Prints the time of each test module, from reports of nextest.

    scripts/module_times.py target/nextest/*/junit.xml

A time is the sum of the durations of the module's tests. Several tests run concurrently,
so the total is a multiple of the duration of the run.
"""

import sys
from collections import defaultdict
from pathlib import Path
from xml.etree import ElementTree

STORES = {"memory", "mysql", "postgres", "sqlite"}
MAX_DEPTH = 3


def module_of(binary: str, test: str) -> str:
    """Returns the binary and the path of a test, without its name and its store."""
    path = test.split("::")
    modules = path[:-2] if path[-1] in STORES else path[:-1]
    return f"{binary} {'::'.join(modules[:MAX_DEPTH])}".rstrip()


def main(reports: list[Path]) -> None:
    times: dict[str, list[float]] = defaultdict(list)
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            module = module_of(case.attrib["classname"], case.attrib["name"])
            times[f"{module} ({report.parent.name})"].append(float(case.get("time", 0)))
    times["total"] = [time for module in times.values() for time in module]
    print("seconds  tests  module (profile)")
    for module, durations in sorted(times.items(), key=lambda entry: sum(entry[1])):
        print(f"{sum(durations):7.0f} {len(durations):6}  {module}")


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    main([Path(argument) for argument in sys.argv[1:]])
