/** @file Numbers, quantities and times as people read them. */

/** @type {Record<string, number>} */
const SECONDS = { s: 1, m: 60, h: 3600, d: 86_400, y: 365 * 86_400 };

/**
 * A duration as kubectl prints ages: `45s`, `3m20s`, `5h`, `2d3h`.
 * @param {number} ms
 */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const { m, h, d, y } = SECONDS;
  /** @type {[number, string, string?][]} */
  const ranges = [
    [2 * m, "s"],
    [10 * m, "m", "s"],
    [3 * h, "m"],
    [8 * h, "h", "m"],
    [2 * d, "h"],
    [8 * d, "d", "h"],
    [2 * y, "d"],
    [8 * y, "y", "d"],
  ];
  const [, major, minor] = ranges.find(([below]) => seconds < below) ?? [0, "y"];
  const rest = minor ? Math.floor((seconds % SECONDS[major]) / SECONDS[minor]) : 0;
  return `${Math.floor(seconds / SECONDS[major])}${major}${rest ? `${rest}${minor}` : ""}`;
}

/**
 * The milliseconds of a text that `duration` could have made, or `NaN`.
 * @param {string} text
 */
export function parseDuration(text) {
  if (!/^(\d+[smhdy])+$/.test(text)) return NaN;
  const parts = [...text.matchAll(/(\d+)(\D)/g)];
  return 1000 * parts.reduce((sum, [, amount, unit]) => sum + Number(amount) * SECONDS[unit], 0);
}

/**
 * The age of a timestamp at the time `at` (a view's), or now.
 * @param {string | undefined} timestamp
 * @param {string | null} [at]
 */
export function age(timestamp, at) {
  return timestamp ? duration((at ? Date.parse(at) : Date.now()) - Date.parse(timestamp)) : "";
}

/** `14:03:27`, in the browser's time zone. @param {string | number | Date} time */
export const clockTime = (time) => new Date(time).toTimeString().slice(0, 8);

/** `26 Dec 2026, 14:03:27`, in the browser's time zone. @param {string | number | Date} time */
export function dateTime(time) {
  const [, month, day, year] = new Date(time).toDateString().split(" ");
  return `${Number(day)} ${month} ${year}, ${clockTime(time)}`;
}

/**
 * The value of a Kubernetes quantity such as `250m`, `1.5Gi` or `1e3`; `NaN` if it is none.
 * @param {string | number | undefined} quantity
 */
export function parseQuantity(quantity) {
  const match = /^([+-]?[\d.]+(?:[eE][+-]?\d+)?)(?:([KMGTPE])i|([numkMGTPE]))?$/.exec(String(quantity));
  if (!match) return NaN;
  const [, number, binary, decimal] = match;
  if (binary) return Number(number) * 1024 ** ("KMGTPE".indexOf(binary) + 1);
  const power = "num kMGTPE".indexOf(decimal ?? " ") - 3;
  return power < 0 ? Number(number) / 1000 ** -power : Number(number) * 1000 ** power;
}

/** `512 B`, `1.5 GiB`. @param {number} value */
export function bytes(value) {
  const power = Math.min(5, Math.max(0, Math.floor(Math.log2(Math.abs(value)) / 10)));
  const scaled = value / 1024 ** power;
  const digits = power > 0 && scaled < 100 ? 1 : 0;
  return `${Number(scaled.toFixed(digits))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** CPU as Kubernetes writes it: `250m`, `1.5`. @param {number} value */
export function cores(value) {
  if (value === 0 || value >= 0.9995) return String(Number(value.toFixed(2)));
  return `${Number((value * 1000).toFixed(value < 0.001 ? 2 : 0))}m`;
}

/** `42%` for 0.42. @param {number} share */
export const percent = (share) => `${Math.round(share * 100)}%`;

const GROUPED = new Intl.NumberFormat("en-US");

/** `10,000`. @param {number} value */
export const count = (value) => GROUPED.format(value);

/** `1 pod`, `3 pods`. @param {number} value @param {string} noun @param {string} [plural] */
export const counted = (value, noun, plural = `${noun}s`) => `${count(value)} ${value === 1 ? noun : plural}`;

/**
 * The plural of a kind with its capitals: `NetworkPolicies`.
 * @param {{kind: string, plural: string}} resource
 */
export function pluralKind({ kind, plural }) {
  let shared = 0;
  while (shared < kind.length && kind[shared].toLowerCase() === plural[shared]) shared++;
  return shared === 0 ? plural : kind.slice(0, shared) + plural.slice(shared);
}
