/** @file Carries an edit over to an object that has changed meanwhile, and writes it as a merge patch. */

/** A field that both sides changed differently. @typedef {{path: string, theirs: unknown, mine: unknown}} Conflict */

/** @param {unknown} value @returns {value is Record<string, any>} */
const isMap = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/** A list such as `containers`, whose items have distinct names. @param {unknown} value @returns {value is {name: string}[]} */
const isNamedList = (value) =>
  Array.isArray(value) &&
  value.every((item) => typeof item?.name === "string") &&
  new Set(value.map(({ name }) => name)).size === value.length;

/** @param {Record<string, any>[]} maps */
const keysOf = (...maps) => [...new Set(maps.flatMap((map) => Object.keys(map)))];

/** A key such as `constructor` is data too. @param {Record<string, any>} map @param {string} key */
const own = (map, key) => (Object.hasOwn(map, key) ? map[key] : undefined);

/** @param {any} a @param {any} b @returns {boolean} */
export function isEqual(a, b) {
  if (typeof a !== "object" || typeof b !== "object" || !a || !b) return a === b;
  return (
    Array.isArray(a) === Array.isArray(b) && keysOf(a, b).every((key) => isEqual(own(a, key), own(b, key)))
  );
}

/**
 * `theirs` with the changes from `base` to `mine`. Where both changed, mine wins and `conflicts` gets an item.
 * @param {any} base
 * @param {any} mine
 * @param {any} theirs
 * @param {Conflict[]} conflicts
 * @returns {any}
 */
export function merge(base, mine, theirs, conflicts, path = "") {
  if (isEqual(base, mine) || isEqual(mine, theirs)) return theirs;
  if (isEqual(base, theirs)) return mine;
  if (isMap(mine) && isMap(theirs) && isMap(base ?? {})) {
    const entries = keysOf(mine, theirs).map((key) => [
      key,
      merge(own(base ?? {}, key), own(mine, key), own(theirs, key), conflicts, path ? `${path}.${key}` : key),
    ]);
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  }
  if (isNamedList(mine) && isNamedList(theirs) && isNamedList(base ?? [])) {
    const namesOf = (/** @type {{name: string}[]} */ list) => list.map(({ name }) => name);
    // The order counts, as of init containers: it is that of the side that has changed it.
    const names = new Set(
      namesOf(isEqual(namesOf(base ?? []), namesOf(mine)) ? theirs.concat(mine) : mine.concat(theirs)),
    );
    const items = [...names].map((name) => {
      const [b, m, t] = [base ?? [], mine, theirs].map((list) =>
        list.find((/** @type {any} */ item) => item.name === name),
      );
      return merge(b, m, t, conflicts, `${path}[name=${name}]`);
    });
    return items.filter((item) => item !== undefined);
  }
  conflicts.push({ path, theirs, mine });
  return mine;
}

/** The JSON merge patch (RFC 7386) that turns `from` into `to`. @param {any} from @param {any} to @returns {any} */
export function mergePatch(from, to) {
  if (!isMap(from) || !isMap(to)) return to ?? null;
  const changed = keysOf(from, to).filter((key) => !isEqual(own(from, key), own(to, key)));
  return Object.fromEntries(changed.map((key) => [key, mergePatch(own(from, key), own(to, key))]));
}
