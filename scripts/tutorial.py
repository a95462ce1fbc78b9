"""Follows docs/tutorial.md, and runs its program after each section.

Run it in a project with the README's program, and with a PostgreSQL in DATABASE_URL.
"""

import re
import shlex
import subprocess
from pathlib import Path

PAGE = Path(__file__).parent.parent / "docs/tutorial.md"
PROGRAM = Path("src/main.rs")


def items(code: str) -> dict[str, str]:
    """Returns the top-level items by kind and name. All `use` lines are one item."""
    found = {}
    for item in re.split(r"\n\n(?=\S)", code.strip()):
        name = re.search(r"^(use|(struct|enum|mod|impl|(async )?fn) \w+)", item, re.MULTILINE)
        assert name, item
        found[name[0]] = item
    return found


def patched(code: str, diff: str) -> str:
    for hunk in diff.split("\n\n"):
        old, new = (
            "\n".join(line[1:] for line in hunk.splitlines() if line[0] != sign) for sign in "+-"
        )
        assert code.count(old) == 1, old
        code = code.replace(old, new)
    return code


def run(command: str, expected: str = "") -> None:
    print(f"$ {command}", flush=True)
    done = subprocess.run(shlex.split(command), capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "warning" not in done.stderr, done.stdout + done.stderr
    assert expected in done.stdout, done.stdout


def follow(section: str) -> None:
    for language, block in re.findall(r"```(\w+)[^\n]*\n(.*?)```", section, re.DOTALL):
        code = PROGRAM.read_text()
        if language == "rust":
            PROGRAM.write_text("\n\n".join((items(code) | items(block)).values()))
        elif language == "diff":
            PROGRAM.write_text(patched(code, block))
        for command in re.findall(r"^cargo add .*", block, re.MULTILINE):
            run(command)
    runs = re.findall(r"`(cargo run)` prints `(.*?)`", section)
    runs += re.findall(r"\$ (cargo run -- (?:place|pay) .*)\n(.*)", section)
    if "`cargo test`" in section:
        runs.append(("cargo test", "2 passed"))
    assert runs, f"nothing runs after {section.splitlines()[0]}"
    for command, expected in runs:
        run(command, expected)


if __name__ == "__main__":
    for text in PAGE.read_text().split("\n## ")[2:]:
        follow(text)
