"""Print each failed test in pytest's JUnit reports, with the end of its traceback.

CI may keep only the last lines of a run, and those otherwise belong to its last phase.
"""

import sys
from pathlib import Path
from xml.etree import ElementTree

TRACEBACK_LINES = 25


def main(directory: Path) -> None:
    """Print the tracebacks first, so that the list of names comes last."""
    names = []
    for report in sorted(directory.glob("*.xml")):
        for case in ElementTree.parse(report).iter("testcase"):  # noqa: S314 - pytest wrote it
            for problem in (*case.iter("failure"), *case.iter("error")):
                names.append(f"failed: {case.get('classname')}::{case.get('name')}")
                print(names[-1], *(problem.text or "").splitlines()[-TRACEBACK_LINES:], sep="\n")
    print(*names, sep="\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
