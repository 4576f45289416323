/** @file The first tab of an object's page: what is wrong with it, what it is made of, and what it belongs to. */

import { status } from "../components/badge.js";
import { mayI } from "../core/access.js";
import { withFlags } from "../core/advice.js";
import { builtIn, isHub } from "../core/discovery.js";
import { fill, h, patch } from "../core/dom.js";
import { every, oncePerFrame, sleep } from "../core/timers.js";
import { followClaim } from "./claim.js";
import { containersCard } from "./containers.js";
import { dataCard } from "./data.js";
import { Diagnosis } from "./diagnosis.js";
import { Events } from "./events.js";
import { smallGraphs } from "./graphs.js";
import { LAST_APPLIED, requirementsOf } from "./kinds.js";
import { followMembers } from "./members.js";
import { ago, card, chips, facts, link, muted, shortened, table } from "./parts.js";
import { Relations } from "./relations.js";
import { cardsOf, factsOf } from "./summary.js";
import { followWhy } from "./why.js";

/** @import { Known } from "./subject.js" */

/** Conditions that are bad when they are true. */
const ALARMS = /Pressure|Unavailable|Fail|Stalled|Degraded|Denied|Disruption(?!Allowed)|Error|Limited/;
/** How long the first drawing waits for the cards that need requests of their own. */
const PATIENCE_MS = 200;

/** @param {HTMLElement} panel @param {Known} subject */
export async function showOverview(panel, subject) {
  const { resource, namespace, name, at, signal } = subject.view;
  const [problem, main, details, metadata] = ["problem-slot", "stack", "stack", "stack"].map((name) =>
    h("div", name),
  );
  const redraw = oncePerFrame(signal, draw);
  const relations = new Relations(subject, redraw);
  const events = new Events(subject, redraw);
  const diagnosis = new Diagnosis(subject, redraw);
  const whyCard = followWhy(subject, () => events.all().length, redraw);
  /** @type {Set<string>} */
  const revealed = new Set();
  let [mayExec, mayPatch] = [false, false];
  const membersCard = followMembers(subject, redraw);
  const claim = followClaim(subject, redraw);

  function draw() {
    const { object } = subject;
    const [containers, tree] = [containersCard(subject, mayExec), relations.card()];
    patch(problem, diagnosis.draw(relations.pods, events.all(), claim.usage()));
    patch(
      main,
      whyCard(),
      membersCard(),
      claim.card(),
      cardsOf(resource, object, at),
      dataCard(subject, revealed, redraw, mayPatch),
      resource.id === "pods" ? [containers, tree] : [tree, containers],
      events.recentCard(),
      conditionsCard(subject),
    );
    patch(details, detailsCard(subject));
    patch(metadata, labelsCard(subject), annotationsCard(subject));
  }

  if (resource.id === "pods") {
    void mayI("create", builtIn("pods"), { namespace, name, subresource: "exec" }).then(
      (may) => ((mayExec = may), redraw()),
    );
  }
  if (resource.id === "secrets" || resource.id === "configmaps") {
    mayPatch = await mayI("patch", resource, { namespace, name });
  }
  await Promise.race([Promise.all([relations.loaded, events.loaded]), sleep(PATIENCE_MS)]);
  const side = h("div", "stack", details, !isHub() && smallGraphs(subject), metadata);
  fill(panel, problem, h("div", "object-columns", main, side));
  draw();
  subject.follow(redraw);
  // Ages go on, and owners are not watched.
  if (!at)
    void sleep(5000, signal).then(() => every(5000, signal, () => signal.aborted || relations.readOwners()));
}

/** @param {Known} subject */
function detailsCard({ object, view: { resource, at } }) {
  const { namespace, creationTimestamp, deletionTimestamp, finalizers } = object.metadata;
  const all = {
    Namespace: link("namespaces", "", namespace),
    ...factsOf(resource, object, at),
    "API version": resource.group.includes(".") && object.apiVersion,
    Created: ago(creationTimestamp, at),
    Finalizers: deletionTimestamp && chips(finalizers),
  };
  return card("Details", h("div", "card-body", facts(all)));
}

/** @param {Known} subject */
function labelsCard({ object }) {
  const labels = chips(requirementsOf(object.metadata.labels));
  return labels && card("Labels", h("div", "card-body", labels));
}

/** Without the copy of the whole object that `apply` keeps, which for a Secret has its values. @param {Known} subject */
function annotationsCard({ object }) {
  const annotations = Object.entries(object.metadata.annotations ?? {}).filter(
    ([name]) => name !== LAST_APPLIED,
  );
  const rows = annotations.map(([name, value]) => [h("dt", "muted", name), h("dd", null, shortened(value))]);
  return rows.length > 0 && card("Annotations", h("dl", "card-body annotations", rows));
}

/** @param {Known} subject */
function conditionsCard({ object, view }) {
  /** @type {any[]} */
  const conditions = Array.isArray(object.status?.conditions) ? object.status.conditions : [];
  const rows = conditions.map(({ type, status: value, reason, message, lastTransitionTime }) => {
    const isGood = value === (ALARMS.test(type) ? "False" : "True");
    return [
      type,
      status(String(value), isGood ? "ok" : reason === "PodCompleted" ? "neutral" : "warn"),
      withFlags(message) || muted(reason),
      ago(lastTransitionTime, view.at),
    ];
  });
  return rows.length > 0 && card("Conditions", table(["Condition", "Status", "Why", "Changed"], rows));
}
