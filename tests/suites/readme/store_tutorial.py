"""Runs the members that the store's tutorial starts by hand.

The page's next section is about the service: tests/suites/install installs it, and
tests/suites/debian starts it.
"""

import page
from cluster import ROOT
from terminal import Terminal

PAGE = "store/docs/start.md"
# README.md has this command too, so steps.py checks it.
BUILD = "cargo build --release --bin store\n"
END_JOBS_ON_EXIT = "trap 'jobs -pr | xargs -r kill -KILL' EXIT\n"
NO_JOB_IS_LEFT = '[ -z "$(jobs -pr)" ]'


def check(terminal: Terminal) -> None:
    text = (ROOT / PAGE).read_text()
    blocks = page.blocks(text[: text.index("## As a service")])
    script = "".join(blocks).replace(BUILD, "").replace("/tmp/", '"$HOME"/')

    # Under `bash -e` a failure before `&&` does not end the script, so the output decides.
    rows_of_status = [f" 127.0.0.1:{member}2379 " for member in (1, 2, 3)]
    terminal.run(END_JOBS_ON_EXIT + script + NO_JOB_IS_LEFT, "greeting\nhello\n", *rows_of_status)
