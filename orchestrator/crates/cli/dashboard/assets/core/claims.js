/** @file How full the mounted claims are, from the cluster's history of usage. */

import { api } from "./api.js";
import { withQuery } from "./paths.js";
import { every } from "./timers.js";

/** @import { View } from "./router.js" */

/** Bytes. Only a claim with a limit of its own has a capacity. @typedef {{used: number, capacity?: number}} ClaimUsage */

export const CLAIMS = "persistentvolumeclaims";
const PERIOD_MS = 15_000;

/** @param {string} namespace empty for all @param {{name?: string, uid?: string, range: string}} query */
export function claimUsagePath(namespace, query) {
  const scope = namespace ? `namespaces/${encodeURIComponent(namespace)}/` : "";
  return withQuery(`/orchestrator/v1/usage/${scope}${CLAIMS}`, query);
}

/**
 * Reports usage by the UID of each claim until the view ends. Reports nothing for the past, or if the
 * cluster does not measure.
 * @param {Pick<View, "namespace" | "at" | "signal">} view
 * @param {(usage: Map<string, ClaimUsage>) => void} onUsage
 * @param {string} [name] of the only claim to ask for
 */
export function pollClaims({ namespace, at, signal }, onUsage, name) {
  if (at) return;
  /** @param {(number | null)[] | undefined} values */
  const latest = (values) => values?.filter((value) => value !== null).at(-1);
  void every(PERIOD_MS, signal, async () => {
    /** @type {{items: {uid: string, series: Record<string, (number | null)[]>}[]} | null} */
    const answer = await api(claimUsagePath(namespace, { name, range: "1m" }), { signal }).catch(() => null);
    const entries = answer?.items?.map(({ uid, series }) => {
      /** @type {ClaimUsage} */
      const usage = { used: latest(series.disk) ?? 0, capacity: latest(series.capacity) };
      return /** @type {const} */ ([uid, usage]);
    });
    if (entries) onUsage(new Map(entries));
  });
}
