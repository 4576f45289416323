/**
 * @file Reads the facts that the Kubernetes API carries only as text. The cluster may be any Kubernetes,
 * so match only upstream's wording. The dashboard's own server sends fields instead.
 */

/** The last key of the path in `unknown field "spec.replica"`. @param {string} message */
export const unknownField = (message) => /unknown field "(?:[^"]*\.)?([^".]+)"/.exec(message)?.[1];

/** The API repeats a whole patch before it says what is wrong with it. @param {string} message */
export const withoutPatch = (message) =>
  message.replace(/^.*?patch: Invalid value: ".*": (strict decoding error: )?/s, "");

/** The delay of a container in CrashLoopBackOff, such as `40s`. @param {string} message */
export const restartDelay = (message) => /^back-off (\S+) restarting failed container=/.exec(message)?.[1];

/** Whether `exec` found no program. Runtimes pass on the errors of Go's `LookPath`. @param {string} message */
export const isProgramMissing = (message) => /not found in|no such file/i.test(message);
