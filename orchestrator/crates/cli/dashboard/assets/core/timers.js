/** @file Timers that end with an `AbortSignal`, usually that of a view. */

/**
 * Resolves after `ms`, or at once when `signal` aborts.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve();
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, ms);
    signal?.addEventListener("abort", wake);
  });
}

/**
 * Runs `task` now, and again `ms` after each run while the tab is visible.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @param {() => unknown} task
 */
export async function every(ms, signal, task) {
  for (let first = true; !signal.aborted; first = false) {
    if (first || !document.hidden) await task();
    await sleep(ms, signal);
  }
}

/**
 * Returns a function that asks for one call of `draw` before the next frame, however often it is called.
 * @param {AbortSignal} signal
 * @param {() => void} draw
 */
export function oncePerFrame(signal, draw) {
  /** @type {{frame: number, timer: ReturnType<typeof setTimeout>} | null} */
  let request = null;
  const run = () => {
    if (!request) return;
    cancelAnimationFrame(request.frame);
    clearTimeout(request.timer);
    request = null;
    if (!signal.aborted) draw();
  };
  return () => {
    // A hidden tab has no frames, and would pile up changes without the timer.
    request ??= { frame: requestAnimationFrame(run), timer: setTimeout(run, 2000) };
  };
}

/**
 * Returns a function that calls `task` once it has not been called for `ms`.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @param {() => void} task
 */
export function debounce(ms, signal, task) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  return () => {
    clearTimeout(timer);
    timer = setTimeout(() => signal.aborted || task(), ms);
  };
}

/**
 * Milliseconds to wait after so many failures in a row: 250 doubling to 5,000, with jitter.
 * @param {number} failures
 */
export function backoff(failures) {
  return Math.min(250 * 2 ** failures, 5000) * (0.75 + Math.random() / 4);
}
