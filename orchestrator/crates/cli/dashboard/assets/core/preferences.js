/** @file What this browser remembers between visits, such as the theme and the columns of tables. */

/**
 * @template T
 * @param {string} name
 * @param {T} fallback
 * @returns {T}
 */
export function preference(name, fallback) {
  try {
    return JSON.parse(localStorage.getItem(`dashboard.${name}`) ?? "null") ?? fallback;
  } catch {
    return fallback;
  }
}

/** @param {string} name @param {unknown} value `null` forgets it */
export function setPreference(name, value) {
  if (value === null) localStorage.removeItem(`dashboard.${name}`);
  else localStorage.setItem(`dashboard.${name}`, JSON.stringify(value));
}
