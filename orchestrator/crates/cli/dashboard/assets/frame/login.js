/**
 * @file Gets the key for all requests: in exchange for a one-time code, or as a token that the user gives.
 *
 * The login page appears at the address that was asked for, so that address opens afterwards.
 */

import { notice } from "../components/states.js";
import { copyText, toast } from "../components/toast.js";
import { api, codeOf, messageOf, request, session } from "../core/api.js";
import { fill, h } from "../core/dom.js";
import { preference, setPreference } from "../core/preferences.js";
import { setTitle } from "../core/router.js";

const USED_CODE = "That link has expired or was already used.";

/**
 * Logs in with the code in the address, if there is one, and removes the code from the address.
 * @returns {Promise<string | undefined>} why that failed
 */
export async function logInByAddress() {
  addEventListener("hashchange", () => location.hash.startsWith("#code=") && location.reload());
  if (!location.hash.startsWith("#code=")) return undefined;
  const { hash, pathname, search } = location;
  history.replaceState(null, "", pathname + search);
  try {
    await redeem(hash);
  } catch (error) {
    return messageOf(error);
  }
  const asked = preference("asked", "/");
  if (pathname + search === "/") history.replaceState(null, "", location.origin + asked);
  setPreference("asked", null);
  return undefined;
}

/** @param {string} text a code, or an address that ends with one */
async function redeem(text) {
  const body = { code: text.replace(/^.*#code=/, "") };
  const response = await request("/-/login", { body }).catch((error) => {
    throw [400, 401, 403].includes(codeOf(error) ?? 0) ? new Error(USED_CODE) : error;
  });
  session.start((await response.json()).key);
}

/** @param {string} text */
async function useToken(text) {
  const token = text.replace(/^Bearer\s+/i, "").replace(/\s/g, "");
  if (!/^[!-~]+$/.test(token)) throw new Error("That is not a token.");
  session.start(token);
  await api("/api").catch((error) => {
    session.end();
    throw codeOf(error) === 401 ? new Error("The cluster does not accept this token.") : error;
  });
}

const METHODS = {
  code: {
    submit: redeem,
    label: "Login link",
    type: "text",
    hint: "A login link works once. For a new one, press Enter where the dashboard runs, or start it again.",
  },
  token: {
    submit: useToken,
    label: "Token",
    type: "password",
    hint: "Give a bearer token of the cluster; you will have its rights. To get one for a service account:",
  },
};

/**
 * Shows the login page, and resolves when the user has logged in, here or in another tab.
 * @param {HTMLElement} root
 * @param {string} [reason] why the user is here again
 * @returns {Promise<void>}
 */
export async function askToLogIn(root, reason) {
  const { login, command } = await (await request("/-/config")).json();
  const { submit, label, type, hint } = login === "token" ? METHODS.token : METHODS.code;
  const input = h("input", {
    class: "input",
    type,
    required: true,
    autocomplete: "off",
    spellcheck: "false",
  });
  const failure = h("div", { role: "alert" }, reason && notice("warn", reason));
  const form = h(
    "form",
    "card stack",
    h("img", { src: "/assets/icon.svg", alt: "", width: 36, height: 36 }),
    h("h1", null, "Log in to the cluster"),
    failure,
    h("p", "muted", hint),
    command && h("pre", "code", command),
    h("label", "field", label, input),
    h("button", "button primary", "Log in"),
  );
  setTitle("Log in");
  setPreference("asked", location.pathname + location.search);
  fill(root, h("main", "login", form));
  input.focus();
  await new Promise((resolve) => {
    addEventListener("storage", () => session.key() && resolve(undefined));
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      submit(input.value.trim()).then(resolve, (error) => fill(failure, notice("bad", messageOf(error))));
    });
  });
  setPreference("asked", null);
}

/** Starts over, and so asks to log in, when the key stops working or another tab logs out. */
export function reloadOnExpiry() {
  session.events.addEventListener("expired", () => location.reload(), { once: true });
  addEventListener("storage", () => session.key() || location.reload());
}

export function logOut() {
  session.end();
  location.reload();
}

/** Copies an address that logs another browser in and opens the present page. */
export async function copyLoginLink() {
  try {
    const { code } = await (await request("/-/code", { method: "POST" })).json();
    await copyText(`${location.href}#code=${code}`, "One-time login link");
  } catch (error) {
    toast(messageOf(error), "bad");
  }
}
