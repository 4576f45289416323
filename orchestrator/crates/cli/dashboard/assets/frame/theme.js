/** @file Light, dark, or as the system says. */

import { preference, setPreference } from "../core/preferences.js";

/** @type {{name: string, label: string, icon: import("../core/icons.js").IconName}[]} */
const THEMES = [
  { name: "light", label: "Light theme", icon: "sun" },
  { name: "dark", label: "Dark theme", icon: "moon" },
  { name: "system", label: "System theme", icon: "monitor" },
];

export function applyTheme() {
  document.documentElement.dataset.theme = preference("theme", "system");
}

/** One command for each theme, for a menu or the palette. */
export const themeCommands = () =>
  THEMES.map(({ name, label, icon }) => ({
    label,
    icon,
    run() {
      setPreference("theme", name);
      applyTheme();
    },
  }));
