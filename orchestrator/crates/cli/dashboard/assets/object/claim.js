/** @file The card of a claim's page that says how full it is, and when it was last backed up. */

import { meter } from "../components/badge.js";
import { api } from "../core/api.js";
import { CLAIMS, pollClaims } from "../core/claims.js";
import { builtIn } from "../core/discovery.js";
import { h } from "../core/dom.js";
import { bytes, percent } from "../core/format.js";
import { apiPath } from "../core/paths.js";
import { ago, card, facts } from "./parts.js";

/** @import { ClaimUsage } from "../core/claims.js" */
/** @import { KubeObject } from "../core/paths.js" */
/** @import { Known } from "./subject.js" */

const LAST_BACKUP = "orchestrator.local/last-backup";
/** A time and the cause, until a backup succeeds. */
const BACKUP_FAILURE = "orchestrator.local/backup-failure";

/** For another kind it has no card and no usage. @param {Known} subject @param {() => void} onChange */
export function followClaim(subject, onChange) {
  /** @type {Map<string, ClaimUsage>} */
  let all = new Map();
  /** Null too if the user may not read volumes. @type {KubeObject | null} */
  let volume = null;
  const { resource, name, signal } = subject.view;

  /** @param {Map<string, ClaimUsage>} usage */
  async function update(usage) {
    all = usage;
    const volumeName = subject.object.spec?.volumeName;
    const path = volumeName && apiPath(builtIn("persistentvolumes"), "", volumeName);
    volume = path ? await api(path, { signal }).catch(() => null) : null;
    onChange();
  }

  if (resource.id === CLAIMS) pollClaims(subject.view, (usage) => void update(usage), name);
  const usage = () => all.get(subject.object.metadata.uid);
  return { usage, card: () => drawCard(usage(), volume) };
}

/** @param {ClaimUsage | undefined} usage @param {KubeObject | null} volume */
function drawCard(usage, volume) {
  const annotations = volume?.metadata.annotations ?? {};
  const isOurs = annotations["pv.kubernetes.io/provisioned-by"] === "rancher.io/local-path";
  const backup = ago(annotations[LAST_BACKUP], null) ?? (isOurs && "None");
  const [time, ...cause] = annotations[BACKUP_FAILURE]?.split(" ") ?? [];
  const all = {
    Used: usage && drawUsed(usage),
    "Last backup": backup,
    "Failed backup": time && [ago(time, null), `: ${cause.join(" ")}`],
  };
  return (usage || backup) && card("Files", h("div", "card-body", facts(all)));
}

/** @param {ClaimUsage} usage */
function drawUsed({ used, capacity }) {
  if (!capacity) return bytes(used);
  const text = `${bytes(used)} of ${bytes(capacity)} (${percent(used / capacity)})`;
  return [h("div", null, text), meter("Used", used / capacity)];
}
