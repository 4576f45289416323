#!/usr/bin/env python3
"""Checks that `run` can fail: it is given upstream's recorded answers with a fault put in.

No server is started.
"""

import contextlib
import copy
import functools
import io
import json
import re
import runpy
import unittest
from types import SimpleNamespace
from unittest import mock

import cases
import compare

RUN = SimpleNamespace(**runpy.run_path(str(cases.HERE / "run")))
RECORDED = RUN.read(RUN.RECORDED)
COUNTS = json.loads(RUN.COUNTS.read_text())
SCENARIOS = dict(cases.scenarios())
KNOWN = RUN.read_known()


@functools.cache
def keyed_steps(scenario):
    with mock.patch("cases.scenarios", return_value=[(scenario, SCENARIOS[scenario])]):
        return [(key, step) for key, _, step in RUN.steps(SimpleNamespace())]


def recorded(scenario, pattern, code=None):
    """The first recorded step whose request and mutation match: its key, the step, its answer."""
    for key, step in keyed_steps(scenario):
        if key in RECORDED and re.search(pattern, f"{step.request} {step.mutation}"):
            answer = json.loads(RECORDED[key])
            if code in (None, answer["code"]):
                return key, step, answer
    raise LookupError(f"{scenario} has no recorded step like {pattern}")


def reported(scenario, step, theirs, ours):
    return RUN.unknown(KNOWN, RUN.describe(scenario, step), compare.differences(theirs, ours))


def refusal(cause):
    return {"code": 422, "body": {"details": {"causes": {cause: "FieldValueRequired"}}}}


class KnownDifferences(unittest.TestCase):
    def test_a_pod_watch_may_lack_no_event(self):
        step = next(step for step in SCENARIOS["pod-v1"] if step.mutation == "watch")
        # Upstream's answer to this watch is not recorded, but the pod is.
        pod = recorded("pod-v1", r"^GET \S+labelSelector=apidiff ")[2]["body"]["items"][0]
        deletion = {"deletionTimestamp": "TIME", "deletionGracePeriodSeconds": 0, "generation": 2}
        deleted = cases.merge(pod, {"metadata": deletion})

        def watch(*events):
            return {"code": 200, "body": [{"type": kind, "object": one} for kind, one in events]}

        ours = [("ADDED", pod), ("MODIFIED", pod), ("MODIFIED", deleted), ("DELETED", deleted)]
        theirs = watch(*ours)
        self.assertEqual(reported("pod-v1", step, theirs, watch(*ours)), [])
        faults = {
            "no event": [],
            "no ADDED": ours[1:],
            "no MODIFIED": [ours[0], *ours[2:]],
            "no deletionTimestamp": [*ours[:2], ("DELETED", pod)],
            "no DELETED": ours[:3],
            "DELETED twice": [*ours, ours[3]],
            "no spec": [*ours[:3], ("DELETED", cases.merge(deleted, {"spec": None}))],
        }
        for fault, events in faults.items():
            with self.subTest(fault):
                self.assertTrue(reported("pod-v1", step, theirs, watch(*events)))

    def test_refusing_a_valid_limit_range_is_reported(self):
        _, step, theirs = recorded("limitrange-v1", r"^POST \S+/limitranges $", code=201)
        ours = refusal("metadata.name: Required value")
        self.assertTrue(reported("limitrange-v1", step, theirs, ours))

    def test_missing_and_extra_managed_fields_are_reported(self):
        for scenario in ["service-v1", "daemonset-apps-v1", "persistentvolumeclaim-v1", "pod-v1"]:
            _, step, theirs = recorded(scenario, r"^PATCH \S+/verbs/status")
            faults = {
                "none at all": None,
                "a manager is missing": {"applier+Apply": None},
                "a field is extra": {"applier+Apply": {"fieldsV1": {"f:spec": {"f:other": {}}}}},
            }
            for fault, patch in faults.items():
                with self.subTest(fault, scenario=scenario):
                    ours = cases.merge(theirs, {"body": {"metadata": {"managedFields": patch}}})
                    self.assertTrue(reported(scenario, step, theirs, ours))

    def test_a_wrong_cause_is_reported(self):
        families = {
            "job-batch-v1": 'completionMode="other"',
            "daemonset-apps-v1": "spec.selector={}",
            "statefulset-apps-v1": "spec.selector={}",
            "servicecidr-networking-v1": "^PATCH .* spec.cidrs.0=",
            "certificatesigningrequest-certificates-v1": 'status.certificate="',
            "service-v1": "healthCheckNodePort=-1",
        }
        for scenario, pattern in families.items():
            with self.subTest(scenario):
                _, step, theirs = recorded(scenario, pattern)
                ours = copy.deepcopy(theirs)
                ours["body"]["details"]["causes"] = {"spec.other: Forbidden": "FieldValueForbidden"}
                self.assertTrue(reported(scenario, step, theirs, ours))


class Counting(unittest.TestCase):
    SCENARIO = "limitrange-v1"

    def passes(self, steps=None, answers=RECORDED, counts=COUNTS):
        """Runs one scenario against a server that answers exactly as recorded."""
        replies = {id(step): RECORDED.get(key) for key, step in keyed_steps(self.SCENARIO)}
        client = SimpleNamespace(ask=lambda step: json.loads(replies[id(step)]))
        scenarios = [(self.SCENARIO, SCENARIOS[self.SCENARIO] if steps is None else steps)]
        with (
            mock.patch("cases.scenarios", return_value=scenarios),
            mock.patch("compare.normalize", lambda answer: answer),
            contextlib.redirect_stdout(io.StringIO()),
        ):
            return RUN.check(client, answers, f"^{self.SCENARIO}$", counts)

    def without(self, pattern):
        key = recorded(self.SCENARIO, pattern)[0]
        return {other: answer for other, answer in RECORDED.items() if other != key}

    def test_the_recorded_answers_pass(self):
        self.assertTrue(self.passes())
        self.assertEqual(sum(COUNTS.values()), len(RECORDED))

    def test_a_mutation_that_lost_its_answer_fails(self):
        self.assertFalse(self.passes(answers=self.without("metadata.name=.Bad")))

    def test_a_field_selector_without_an_answer_fails(self):
        with self.assertRaisesRegex(SystemExit, "no answer is recorded"):
            self.passes(answers=self.without("fieldSelector=metadata.name="))

    def test_fewer_comparisons_fail(self):
        steps = [step for step in SCENARIOS[self.SCENARIO] if not step.mutation]
        self.assertFalse(self.passes(steps))

    def test_more_comparisons_fail(self):
        self.assertFalse(self.passes(counts={self.SCENARIO: COUNTS[self.SCENARIO] - 1}))

    def test_a_full_run_needs_every_answer(self):
        with self.assertRaisesRegex(SystemExit, "no answer is recorded"):
            self.passes(counts=None)


if __name__ == "__main__":
    unittest.main()
