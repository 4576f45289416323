"""What two views of a pod differ in, after mapping what no two nodes have in common."""

import collections
import difflib
import json
import re
from dataclasses import dataclass

from cases import HERE, Case
from cluster import ROOT

OURS, REFERENCE = "builtin", "containerd"
# How a pod has ended, then its output behind `> `. Notes are shown and not compared.
View = list[str]
BROKEN, NOTE = "broken: ", "note: "
VOLATILE = {
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "UID",
    r"\b[0-9a-f]{64}\b": "ID",
    r"kubepods-\w+": "kubepods",
    r"\b10\.244\.0\.(?!(0|1|255)\b)\d+": "POD_IP",
    r"\.\.\d[\d_.]+": "..TIME",
    r"(pipe|socket):\[\d+\]": r"\1",
}
SCRIPT_ERROR = re.compile(r"^2?> .*(: (applet )?not found|syntax error|Usage: |awk: )")


@dataclass(frozen=True)
class Known:
    """An entry of `known.json`: words of a page of the manual, and two patterns."""

    page: str
    listed: str
    case: str
    difference: str

    def covers(self, case: Case, difference: str) -> bool:
        return bool(re.search(self.case, case.name) and re.fullmatch(self.difference, difference))

    def is_listed(self) -> bool:
        return self.listed in (ROOT / "orchestrator/docs/reference" / self.page).read_text()


def read_known() -> list[Known]:
    known = [Known(**entry) for entry in json.loads((HERE / "known.json").read_text())]
    if unlisted := [f"{entry.page}: {entry.listed}" for entry in known if not entry.is_listed()]:
        raise SystemExit(f"not in the manual: {unlisted}")
    return known


def normalize(view: View) -> View:
    for pattern, replacement in VOLATILE.items():
        view = [re.sub(pattern, replacement, line) for line in view]
    return [line for line in view if not line.startswith(NOTE)]


def differences(theirs: View, ours: View) -> list[str]:
    theirs, ours = normalize(theirs), normalize(ours)
    if theirs[0] != ours[0] and "ends: refused" in (theirs[0], ours[0]):
        return [f"{theirs[0]} != {ours[0]}"]
    found = []
    matcher = difflib.SequenceMatcher(None, theirs, ours, autojunk=False)
    for kind, their_start, their_end, our_start, our_end in matcher.get_opcodes():
        if kind != "equal":
            found += [f"missing {line}" for line in theirs[their_start:their_end]]
            found += [f"extra {line}" for line in ours[our_start:our_end]]
    return found


def flaws(case: Case, theirs: View, ours: View) -> list[str]:
    """Why an agreement would prove nothing. No known difference covers these."""
    sides = {REFERENCE: theirs[0], OURS: ours[0]}
    if broken := [f"{side} {line}" for side, line in sides.items() if line.startswith(BROKEN)]:
        return broken
    if theirs[0] != f"ends: {case.ends}":
        return [f"the row says ends={case.ends}, but under {REFERENCE}:", *theirs]
    if case.ends == "0" and not any(line.startswith("> ") for line in theirs):
        return ["the script prints nothing"]
    return [f"the script is wrong: {line}" for line in theirs if SCRIPT_ERROR.search(line)]


def check(chosen: list[Case], known: list[Known], views: dict[str, dict[str, View]]) -> bool:
    """Prints what is not known, and the counts."""
    counts: collections.Counter[str] = collections.Counter()
    for case in chosen:
        both = {side: views[side].get(case.name, [f"{BROKEN}not run"]) for side in views}
        found = differences(both[REFERENCE], both[OURS])
        new = [one for one in found if not any(entry.covers(case, one) for entry in known)]
        flawed = flaws(case, both[REFERENCE], both[OURS])
        counts["broken" if flawed else "different" if new else "known" if found else "same"] += 1
        if flawed or new:
            notes = [f"{side} {one}" for side in both for one in both[side] if one.startswith(NOTE)]
            shown = [one[:1000].replace("\r", "\\r") for one in (flawed or new)[:40] + notes]
            print(f"{case.name} | {' '.join(case.settings)} | {case.script}", *shown, sep="\n    ")
    verdicts = (f"{counts[name]} {name}" for name in ("same", "known", "different", "broken"))
    print(f"{len(chosen)} pods: {', '.join(verdicts)}")
    return counts["same"] + counts["known"] == len(chosen) > 0
