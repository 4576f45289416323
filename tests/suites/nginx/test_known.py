"""The accepted differences hide no faults, and are those of the manual."""

import re
import sys
import unittest
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))

import known
import views
from cases import Case
from cluster import ROOT
from views import ABSENT, Difference

CLIMBING = Case("path/auth", "auth.test", "/public/..%2Fadmin")
FAULTS = [
    (CLIMBING, "outcome", "200 auth web", "401 auth"),
    (CLIMBING, "backend :path", "/public/admin", CLIMBING.target),
    (Case("path/site", target="/a%2Fb"), "backend :path", "/a/b", "/a%2Fb"),
    (Case("path/site", target="/a/../admin"), "outcome", "200 admin", "403"),
    (Case("auth/token"), "outcome", "401 auth", "200 auth web"),
    (Case("lookahead/admin/users"), "outcome", "200 web", "403"),
    (Case("limit/8400000"), "outcome", "aborted", "413"),
    (Case("in-path/01"), "outcome", "aborted", "400"),
    (Case("reply/half-chunks"), "outcome", "200 odd", "aborted odd"),
    (Case("reply/nothing", method="POST"), "outcome", "502 odd odd", "502 odd"),
    (Case("header/x_user", "auth.test"), "backend x_user", "given", ABSENT),
    (Case("header/x_original_url"), "auth x_original_url", "given", ABSENT),
    (Case("header/x-scheme"), "backend x-scheme", "given", "http"),
    (Case("upload/paused-8k"), "backend during the pause", "busy", "free"),
]


class Known(unittest.TestCase):
    def test_faults_are_reported(self):
        for fault in FAULTS:
            self.assertIsNone(known.row_of(Difference(*fault)), fault)

    def test_a_resolved_path_is_accepted_only_if_both_servers_get_it(self):
        found = Difference(CLIMBING, "backend :path", "/admin", CLIMBING.target)
        self.assertIsNotNone(known.row_of(found))
        view = {"auth x-original-url": f"http://auth.test{found.nginx}", found.key: found.ours}
        self.assertIsNotNone(views.violation(view))

    def test_the_manual_has_the_same_rows(self):
        page = (ROOT / "orchestrator/docs/reference/nginx.md").read_text()
        section = page.split("\n## Differences\n")[1].split("\n## ")[0]
        self.assertEqual(re.findall(r"(?m)^\| (.*?) \|", section)[1:], list(known.ROWS))


if __name__ == "__main__":
    unittest.main()
