"""Run a benchmark by name, or list all benchmarks.

A benchmark is a module `benchmarks/bench_<name>.py`. The first line of its docstring says what it
measures, and its `main(as_json: bool) -> int` returns the exit code.
"""

from __future__ import annotations

import argparse
import ast
import importlib
import sys
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parents[2] / "benchmarks"


def list_benchmarks() -> dict[str, str]:
    """Return the summary of each benchmark, sorted by name."""
    summaries = {}
    for path in sorted(DIRECTORY.glob("bench_*.py")):
        doc = ast.get_docstring(ast.parse(path.read_text())) or ""
        summaries[path.stem.removeprefix("bench_")] = doc.partition("\n")[0]
    return summaries


def main() -> int:
    """Run the requested benchmark and return its exit code."""
    known = list_benchmarks()
    parser = argparse.ArgumentParser(prog="scripts/bench", description="Run one benchmark.")
    parser.add_argument("name", nargs="?", metavar="NAME")
    parser.add_argument("--json", action="store_true", help="print the figures as one JSON object")
    arguments = parser.parse_args()
    if arguments.name is None:
        for name, summary in known.items():
            print(f"{name:<12} {summary}")
        return 0
    if arguments.name not in known:
        parser.error(f"no benchmark {arguments.name!r}; available: {', '.join(known) or 'none'}")
    module = importlib.import_module(f"benchmarks.bench_{arguments.name}")
    code: int = module.main(as_json=arguments.json)
    return code


if __name__ == "__main__":
    sys.exit(main())
