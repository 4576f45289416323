/**
 * @file The rows of a table that pass its filter, in order. A change of one object moves one row, found
 * by binary search; only a new filter or order, or a large batch, sorts them all.
 */

/** @import { KubeObject } from "../core/paths.js" */

/** @typedef {string | number} SortKey numbers sort before strings */
/** @typedef {{uid: string, item: KubeObject, key: SortKey, tieBreaker: string}} Row */
/** @typedef {{accepts: (item: KubeObject) => boolean, keyOf: (item: KubeObject) => SortKey, descending: boolean}} Order */

/** Above this many changes, one sort is cheaper than as many moves. */
const MAX_MOVES = 300;

export class SortedRows {
  /** @type {Row[]} */
  rows = [];
  /** @type {Map<string, Row>} */
  #byUid = new Map();
  /** @type {Order} */
  #order = { accepts: () => true, keyOf: () => 0, descending: false };
  #items;

  /** @param {Map<string, KubeObject>} items by UID; `update` must be told of each change in it */
  constructor(items) {
    this.#items = items;
  }

  /** @param {Order} order */
  arrange(order) {
    this.#order = order;
    this.#byUid.clear();
    for (const uid of this.#items.keys()) this.#read(uid);
    this.#sort();
  }

  /** @param {Set<string>} changed UIDs that were added, changed or deleted */
  update(changed) {
    if (changed.size > MAX_MOVES) {
      for (const uid of changed) this.#read(uid);
      return this.#sort();
    }
    for (const uid of changed) {
      const old = this.#byUid.get(uid);
      if (old) this.rows.splice(this.#position(old), 1);
      const row = this.#read(uid);
      if (row) this.rows.splice(this.#position(row), 0, row);
    }
  }

  /** -1 if there is no such row. @param {string} uid */
  indexOf(uid) {
    const row = this.#byUid.get(uid);
    return row ? this.#position(row) : -1;
  }

  /** @param {string} uid */
  #read(uid) {
    const item = this.#items.get(uid);
    if (!item || !this.#order.accepts(item)) return void this.#byUid.delete(uid);
    const tieBreaker = `${item.metadata.namespace ?? ""} ${natural(item.metadata.name)} ${uid}`;
    const row = { uid, item, key: this.#order.keyOf(item), tieBreaker };
    this.#byUid.set(uid, row);
    return row;
  }

  #sort() {
    this.rows = [...this.#byUid.values()].sort((a, b) => this.#compare(a, b));
  }

  /** @param {Row} a @param {Row} b */
  #compare(a, b) {
    const byKey = typeof a.key === typeof b.key ? compare(a.key, b.key) : compare(typeof a.key, typeof b.key);
    return (this.#order.descending ? -byKey : byKey) || compare(a.tieBreaker, b.tieBreaker);
  }

  /** Where `row` is, or belongs. @param {Row} row */
  #position(row) {
    let [low, high] = [0, this.rows.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.#compare(this.rows[middle], row) < 0) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

/** @param {SortKey} a @param {SortKey} b */
const compare = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

/** A key by which `web-9` sorts before `web-10`, and addresses by their numbers. @param {string} text */
export const natural = (text) => text.toLowerCase().replace(/\b\d+\b/g, (digits) => digits.padStart(10, "0"));
