"""Finds the commands of a Markdown page."""

import re


def blocks(page: str) -> list[str]:
    """Returns the text of each fenced block of shell commands."""
    return re.findall(r"^```sh\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)


def commands(page: str) -> list[str]:
    """Returns each line of a fenced block and each code span of several words, in their order."""
    parts = page.split("```")
    if len(parts) % 2 == 0:
        raise ValueError("a block of code is not closed")

    found: list[str] = []
    for index, part in enumerate(parts):
        if index % 2:
            # The first line names the block's language.
            found += [re.sub(r"(^|\s)#.*", "", line).strip() for line in part.splitlines()[1:]]
        else:
            found += [span for span in part.split("`")[1::2] if len(span.split()) > 1]
    return [command for command in found if command]
