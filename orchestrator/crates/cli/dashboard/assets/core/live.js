/**
 * @file A list of objects that stays current: it lists in pages, watches from the list's resource version,
 * resumes a broken watch with back-off, and lists again when that version has expired (410). With a time
 * `at` it lists once and stays as it is.
 *
 *     const pods = new LiveList({ resource, namespace, at, signal }, () => draw([...pods.items.values()]));
 *     await pods.loaded;
 */

import { ApiError, api, codeOf } from "./api.js";
import { apiPath, pathAt, withQuery } from "./paths.js";
import { stream } from "./socket.js";
import { backoff, oncePerFrame, sleep } from "./timers.js";

/** @import { KubeObject, Metadata, Resource } from "./paths.js" */

const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io";
/** The first page is small, to be on screen soon. */
const FIRST_PAGE = 250;
const PAGE = 1000;
const POLL_MS = 15_000;

/**
 * @typedef {object} ListOptions
 * @property {Resource} resource
 * @property {AbortSignal} signal ends the list
 * @property {string} [namespace] empty for all
 * @property {string} [name] only the object of this name
 * @property {string} [labelSelector]
 * @property {string} [fieldSelector]
 * @property {string | null} [at] a time in the past
 * @property {boolean} [table] items are `{metadata, cells, receivedAt}`, with kubectl's `columns`
 * @property {(object: KubeObject) => KubeObject} [trim] reduces each object to what is worth keeping
 */

/** @typedef {{name: string, type: string, format?: string, description?: string, priority?: number}} ColumnDefinition */

/** The lists that have lost their watch, each with its error. `events` fires `change`. */
export const interruptions = {
  /** @type {Map<LiveList, ApiError>} */
  errors: new Map(),
  events: new EventTarget(),
};

export class LiveList {
  /** The objects by their UID. A changed object is a new value. @type {Map<string, KubeObject>} */
  items = new Map();
  /** @type {ColumnDefinition[]} */
  columns = [];
  /** `loading` until the last page has come. @type {"loading" | "ready" | "failed"} */
  state = "loading";
  /** Why the state is `failed`. After a transient error the list keeps trying. @type {ApiError | null} */
  error = null;
  /** Resolves once `onChange` has seen the first page or the first error. @type {Promise<void>} */
  loaded;

  #options;
  #notify;
  #resourceVersion = "";
  /** @type {Set<string>} */
  #changed = new Set();

  /**
   * @param {ListOptions} options
   * @param {(changed: Set<string>) => void} onChange called at most once a frame, with the UIDs of the
   *   objects that were added, changed or deleted
   */
  constructor(options, onChange) {
    this.#options = options;
    let markLoaded = () => {};
    this.loaded = new Promise((resolve) => (markLoaded = resolve));
    this.#notify = oncePerFrame(options.signal, () => {
      const changed = this.#changed;
      this.#changed = new Set();
      markLoaded();
      onChange(changed);
    });
    void this.#run();
  }

  async #run() {
    const { signal, at } = this.#options;
    for (let failures = 0; !signal.aborted;) {
      const started = Date.now();
      try {
        // After a failure, a short request tells that the cluster is back: a quiet watch would not.
        if (this.#resourceVersion && interruptions.errors.has(this))
          await api(this.#path({ limit: 1 }), { signal });
        if (!this.#resourceVersion) await this.#list();
        this.#setInterruption(null);
        if (at) break;
        await this.#watch().catch((error) => this.#pollIfRefused(error));
      } catch (error) {
        if (signal.aborted || !this.#recover(error)) break;
      }
      failures = Date.now() - started > 10_000 ? 0 : failures + 1;
      await sleep(backoff(failures - 1), signal);
    }
    this.#setInterruption(null);
  }

  /** What may be listed but not watched is listed again after a while. @param {unknown} error */
  async #pollIfRefused(error) {
    if (codeOf(error) !== 403 && codeOf(error) !== 405) throw error;
    this.#resourceVersion = "";
    await sleep(POLL_MS, this.#options.signal);
  }

  /** Notes an error, and says whether to try again. @param {unknown} thrown */
  #recover(thrown) {
    const error = thrown instanceof ApiError ? thrown : new ApiError({ message: String(thrown) });
    // 504 is the answer to a version from the future, after the cluster was restored from a backup.
    if (error.code === 410 || error.code === 504) this.#resourceVersion = "";
    if (error.code === 410 && !this.#options.at) return true;
    if (error.isTransient) this.#setInterruption(error);
    if (this.state !== "ready" || !error.isTransient) {
      this.state = "failed";
      this.error = error;
      this.#notify();
    }
    return error.isTransient;
  }

  /** @param {ApiError | null} error */
  #setInterruption(error) {
    if (interruptions.errors.has(this) === (error !== null)) return;
    if (error) interruptions.errors.set(this, error);
    else interruptions.errors.delete(this);
    interruptions.events.dispatchEvent(new Event("change"));
  }

  /** Lists over the present items, so that nothing disappears from the screen meanwhile. */
  async #list() {
    const { signal, table } = this.#options;
    const stale = new Set(this.items.keys());
    let page;
    do {
      const query = { limit: page ? PAGE : FIRST_PAGE, continue: page?.metadata.continue };
      page = await api(this.#path(query), { signal, accept: table ? TABLE : undefined });
      for (const object of this.#objectsOf(page, page.items)) stale.delete(this.#put(object));
      if (this.state === "failed") this.state = "loading";
      this.error = null;
      this.#notify();
    } while (page.metadata.continue);
    for (const uid of stale) this.#delete(uid);
    this.#resourceVersion = page.metadata.resourceVersion ?? "";
    this.state = "ready";
  }

  async #watch() {
    const { signal, table } = this.#options;
    const path = this.#path({
      watch: true,
      allowWatchBookmarks: true,
      resourceVersion: this.#resourceVersion,
    });
    let failure;
    await stream(path, { signal, accept: table ? TABLE : undefined }, (lines) => {
      for (const { type, object } of lines.filter(Boolean).map((line) => JSON.parse(line))) {
        if (type === "ERROR") failure = new ApiError(object);
        else this.#applyEvent(type, object);
      }
      if (this.#changed.size > 0) this.#notify();
    });
    if (failure) throw failure;
  }

  /** @param {string} type @param {any} body */
  #applyEvent(type, body) {
    this.#resourceVersion = body.metadata?.resourceVersion || this.#resourceVersion;
    if (type === "BOOKMARK") return;
    for (const object of this.#objectsOf(body, [body])) {
      if (type === "DELETED") this.#delete(uidOf(object));
      else this.#put(object);
    }
  }

  /**
   * The rows of `body` if it is a Table, else `objects`, with the kind that a list leaves out.
   * @param {any} body
   * @param {KubeObject[] | null} objects
   * @returns {KubeObject[]}
   */
  #objectsOf(body, objects) {
    const { table, resource } = this.#options;
    if (!table) {
      const apiVersion = resource.group ? `${resource.group}/${resource.version}` : resource.version;
      return (objects ?? []).map((object) => ({ apiVersion, kind: resource.kind, ...object }));
    }
    if (body.columnDefinitions?.length && this.columns.length === 0) this.columns = body.columnDefinitions;
    const receivedAt = Date.now();
    return (body.rows ?? []).map((/** @type {any} */ { object, cells }) => {
      return { metadata: essentials(object.metadata), cells, receivedAt };
    });
  }

  /** @param {KubeObject} object */
  #put(object) {
    const uid = uidOf(object);
    this.items.set(uid, this.#options.trim?.(object) ?? object);
    this.#changed.add(uid);
    return uid;
  }

  /** @param {string} uid */
  #delete(uid) {
    this.items.delete(uid);
    this.#changed.add(uid);
  }

  /** @param {import("./paths.js").Query} query */
  #path(query) {
    const { resource, namespace, name, labelSelector, at } = this.#options;
    const byName = name && `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}`;
    const fieldSelector = [byName, this.#options.fieldSelector].filter(Boolean).join(",");
    return withQuery(pathAt(apiPath(resource, namespace), at), { labelSelector, fieldSelector, ...query });
  }
}

/** Objects that are computed, such as metrics, have no UID. @param {KubeObject} object */
const uidOf = ({ metadata }) => metadata.uid ?? `${metadata.namespace}/${metadata.name}`;

/** Metadata without its bulky parts, for lists that keep thousands. @param {Metadata} metadata */
export const essentials = (metadata) => ({ ...metadata, managedFields: undefined, annotations: undefined });
