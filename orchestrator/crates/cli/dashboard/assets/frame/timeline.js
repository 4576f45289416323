/**
 * @file The time slider. It only changes `at` in the address; every page then reads the cluster as it was.
 *
 * It is hidden for a cluster that serves no history, unless the address already has a time.
 */

import { badge } from "../components/badge.js";
import { button } from "../components/button.js";
import { confirmDialog } from "../components/dialog.js";
import { openMenu } from "../components/menu.js";
import { api } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { clockTime, dateTime, duration } from "../core/format.js";
import { icon } from "../core/icons.js";
import { interruptions } from "../core/live.js";
import { currentQuery, hrefWith, navigate } from "../core/router.js";
import { debounce, every } from "../core/timers.js";

const REFRESH_MS = 15_000;
const SETTLE_MS = 120;
/** Seconds that a key moves the slider; with Shift an arrow moves it by one. @type {Record<string, number>} */
const KEY_STEPS = {
  ArrowLeft: -10,
  ArrowDown: -10,
  ArrowRight: 10,
  ArrowUp: 10,
  PageDown: -300,
  PageUp: 300,
};
const JUMP_MINUTES = [1, 5, 15, 60, 360];

/** All times here are Unix seconds on the cluster's clock. */
export class Timeline {
  #slider = h("input", { type: "range", step: 1, "aria-label": "Time" });
  #start = h("span", "timeline-start muted numeric");
  #state = h("div", "row");
  /** @type {number | null} */
  #oldest = null;
  /** The cluster's clock minus the browser's. */
  #skew = 0;
  /** Null when live. @type {number | null} */
  #time = null;
  #isSettled = true;
  #commit;

  /** @param {AbortSignal} signal */
  constructor(signal) {
    const jump = button("Look back", (event) => this.#openJumps(event), { icon: "history", kind: "ghost" });
    jump.ariaHasPopup = "menu";
    const props = { class: "timeline", "aria-label": "Time travel", hidden: true };
    this.element = h("section", props, jump, this.#start, this.#slider, this.#state);
    this.#commit = debounce(SETTLE_MS, signal, () => this.#navigate());
    this.#slider.addEventListener("input", () => {
      this.#move(this.#slider.value === this.#slider.max ? null : this.#slider.valueAsNumber);
    });
    this.#slider.addEventListener("keydown", (event) => {
      const step = KEY_STEPS[event.key];
      if (!step) return;
      event.preventDefault();
      this.#move((this.#time ?? this.#now()) + (event.shiftKey ? Math.sign(step) : step));
    });
    void every(REFRESH_MS, signal, () => this.#refresh());
    void every(1000, signal, () => this.#slider.matches(":active") || this.#draw());
  }

  /** Shows the time of the address. @param {string | null} at */
  show(at) {
    if (this.#isSettled) this.#time = at ? Math.floor(Date.parse(at) / 1000) : null;
    this.#draw();
  }

  focus() {
    this.#slider.focus();
  }

  goLive() {
    this.#time = null;
    this.#navigate();
  }

  #now() {
    return Math.floor((Date.now() + this.#skew) / 1000);
  }

  async #refresh() {
    const history = await api("/orchestrator/v1/history").catch(() => null);
    if (!history) return;
    this.#skew = Date.parse(history.now) - Date.now();
    // Once the retention is reached, the oldest time advances until the next refresh.
    const kept = (Date.parse(history.now) + 2 * REFRESH_MS) / 1000 - history.retentionSeconds;
    const oldest = Math.ceil(Date.parse(history.oldest) / 1000);
    this.#oldest = kept < this.#now() ? Math.max(oldest, Math.ceil(kept)) : oldest;
    this.#draw();
  }

  /** @param {number | null} time */
  #move(time) {
    this.#time = time === null || time >= this.#now() ? null : Math.max(time, this.#oldest ?? time);
    this.#isSettled = false;
    this.#draw();
    this.#commit();
  }

  /** One step of the Back button leaves the past, however often the slider has moved in it. */
  #navigate() {
    this.#isSettled = true;
    const at = this.#time === null ? null : new Date(this.#time * 1000).toISOString().replace(".000", "");
    const shown = currentQuery().get("at");
    if (at !== shown) navigate(hrefWith({ at }), { replace: at !== null && shown !== null });
    // The user may have chosen to stay with an unsaved edit.
    this.show(currentQuery().get("at"));
  }

  #draw() {
    const [time, now] = [this.#time, this.#now()];
    const oldest = Math.min(this.#oldest ?? now, now - 1);
    this.element.hidden = this.#oldest === null && time === null;
    Object.assign(this.#slider, { min: oldest, max: now, value: time ?? now });
    this.#slider.ariaValueText = time === null ? "Live" : dateTime(time * 1000);
    const share = Math.max(0, ((time ?? now) - oldest) / (now - oldest));
    this.#slider.style.setProperty("--filled", `${(share * 100).toFixed(2)}%`);
    patch(this.#start, `${duration((now - oldest) * 1000)} ago`);
    if (time === null) {
      return patch(
        this.#state,
        h("span", "timeline-ago muted numeric", clockTime(now * 1000)),
        interruptions.errors.size > 0 ? badge("Offline", "neutral") : badge("Live", "ok"),
      );
    }
    patch(
      this.#state,
      h("strong", { class: "numeric", title: dateTime(time * 1000) }, clockTime(time * 1000)),
      h("span", "timeline-ago numeric", `${duration((now - time) * 1000)} ago`),
      button("Back to live", () => this.goLive(), { small: true }),
    );
  }

  /** @param {MouseEvent} event */
  #openJumps(event) {
    const jumps = JUMP_MINUTES.filter((minutes) => this.#now() - 60 * minutes >= (this.#oldest ?? 0));
    openMenu(event.currentTarget, [
      ...jumps.map((minutes) => ({
        label: `${duration(minutes * 60_000).replace(/^60s$/, "1m")} ago`,
        run: () => this.#move(this.#now() - 60 * minutes),
      })),
      { label: "The oldest time kept", run: () => this.#move(this.#oldest) },
      { label: "An exact time…", run: () => this.#askForTime() },
    ]);
  }

  #askForTime() {
    const [min, max, value] = [this.#oldest ?? 0, this.#now(), this.#time ?? this.#now()].map(localTime);
    const props = { type: "datetime-local", step: 1, min, max, value, required: true, autofocus: true };
    const input = h("input", { class: "input", ...props });
    void confirmDialog({
      title: "See the cluster as it was",
      body: h("label", "field", "Time, in this browser's zone", input),
      confirm: "Show",
      run: () => this.#move(Date.parse(input.value) / 1000),
    });
  }
}

/** The value of a `datetime-local` field. @param {number} seconds */
function localTime(seconds) {
  const offset = new Date(seconds * 1000).getTimezoneOffset() * 60;
  return new Date((seconds - offset) * 1000).toISOString().slice(0, 19);
}

/** The mark in the top bar while the page shows the past. @param {string} at */
export const pastMark = (at) =>
  h("span", "past-mark", icon("history"), h("span", null, `As of ${dateTime(at)} · `), "Read-only");
