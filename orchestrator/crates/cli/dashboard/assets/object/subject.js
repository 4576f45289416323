/** @file The object that a page is about, kept current. After its deletion it stays as it last was. */

import { api, codeOf } from "../core/api.js";
import { LiveList } from "../core/live.js";
import { apiPath, pathAt, withQuery } from "../core/paths.js";
import { every } from "../core/timers.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { ObjectView } from "../core/router.js" */

/** A subject that is known to have had an object. @typedef {Subject & {object: KubeObject}} Known */

const POLL_MS = 5000;

export class Subject {
  /** @type {KubeObject | null} */
  object = null;
  /** Whether the cluster has no such object, now or at the slider's time. */
  isMissing = false;
  /** @type {string | undefined} */
  deletedAt;
  /** Why the object could not be read. @type {unknown} */
  error = null;
  /** @type {(() => void)[]} */
  #listeners = [];

  /** @param {ObjectView} view */
  constructor(view) {
    this.view = view;
    this.path = apiPath(view.resource, view.namespace, view.name);
    /** Resolves once the object is known, or known to be missing or unreadable. @type {Promise<void>} */
    this.loaded = new Promise((resolve) => this.#listeners.push(resolve));
    this.#watch();
  }

  /** Whether the object can be acted on: it exists, and the page shows the present. */
  get isLive() {
    return !this.isMissing && !this.view.at;
  }

  /** Calls `listener` now and after every change. @param {() => void} listener */
  follow(listener) {
    this.#listeners.push(listener);
    listener();
  }

  #watch() {
    const { resource, namespace, name, at, signal } = this.view;
    const list = new LiveList({ resource, namespace, name, at, signal }, () => {
      // Some users may get an object but not list its kind, and some kinds cannot be listed.
      if (list.error && !list.error.isTransient)
        void (at ? this.#get() : every(POLL_MS, signal, () => this.#get()));
      else if (list.error) this.#fail(list.error);
      else if (list.state === "ready" || list.items.size > 0) void this.#set([...list.items.values()].at(-1));
    });
  }

  async #get() {
    const { at, signal } = this.view;
    try {
      await this.#set(await api(pathAt(this.path, at), { signal }));
    } catch (error) {
      if (codeOf(error) === 404) await this.#set(undefined);
      else this.#fail(error);
    }
  }

  /** @param {unknown} error */
  #fail(error) {
    this.error = error;
    this.#notify();
  }

  /** @param {KubeObject | undefined} object */
  async #set(object) {
    if (!object && this.isMissing) return;
    this.error = null;
    this.isMissing = !object;
    this.deletedAt = undefined;
    if (object) this.object = object;
    else if (!this.view.at) await this.#recall().catch(() => {});
    this.#notify();
  }

  /** Reads from the history, if there is one, when the object was deleted and how it was then. */
  async #recall() {
    const { signal } = this.view;
    const { items } = await api(withQuery(`/orchestrator/v1/history${this.path}`, { limit: 2 }), { signal });
    if (items[0]?.type !== "DELETED" || !this.isMissing) return;
    this.deletedAt = items[0].time;
    this.object ??= await api(pathAt(this.path, items[1]?.time ?? justBefore(items[0].time)), { signal });
  }

  #notify() {
    if (!this.view.signal.aborted) for (const listener of [...this.#listeners]) listener();
  }
}

/** @param {string} time */
export const justBefore = (time) => new Date(Date.parse(time) - 1).toISOString();
