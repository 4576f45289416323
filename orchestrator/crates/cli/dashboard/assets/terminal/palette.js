/** @file The 256 colours of a terminal. */

/** The first eight follow the theme, and are readable on its surfaces. Their bright twins share them. */
const BASIC = ["text-3", "bad", "ok", "warn", "accent", "series-4", "series-2", "text"];

/** A basic colour by its number, for text in a light or dark page. @param {number} index from 0 to 15 */
export const themeColor = (index) => `var(--${BASIC[index % 8]})`;

/**
 * The CSS colour of a cell. terminal.css defines the first sixteen.
 * @param {number | string} color a number of xterm's palette, or `#rrggbb`
 */
export function cellColor(color) {
  if (typeof color === "string") return color;
  if (color < 16) return `var(--ansi-${color})`;
  if (color >= 232) return `rgb(${Array(3).fill(8 + 10 * (color - 232))})`;
  const levels = [36, 6, 1].map((weight) => Math.floor((color - 16) / weight) % 6);
  return `rgb(${levels.map((level) => level && 55 + 40 * level)})`;
}
