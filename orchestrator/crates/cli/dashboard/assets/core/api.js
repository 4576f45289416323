/** @file Requests to the dashboard's server and, through it, to the Kubernetes API. */

import { withFlags } from "./advice.js";

const KEY = "dashboard.key";

/** The key of this browser. `events` fires `expired` when the server no longer accepts it. */
export const session = {
  events: new EventTarget(),
  key: () => localStorage.getItem(KEY),
  /** @param {string} key */
  start: (key) => localStorage.setItem(KEY, key),
  end: () => localStorage.removeItem(KEY),
};

/** A failed request, as its `Status` describes it. The code is 0 if the dashboard's server is away. */
export class ApiError extends Error {
  /** @param {{code?: number, reason?: string, message?: string, details?: any}} status */
  constructor({ code = 500, reason = "", message, details }) {
    super(message || `The request failed with status ${code}.`);
    this.code = code;
    this.reason = reason;
    this.details = details;
  }

  /** Whether the same request may succeed in a moment. */
  get isTransient() {
    return this.code === 0 || this.code === 429 || this.code >= 500;
  }
}

/** The error of a request or stream that did not reach the dashboard's server. */
export const disconnected = () =>
  new ApiError({ code: 0, message: "The dashboard does not answer. Is `orchestrator dashboard` running?" });

/** These are the same for all clusters. */
const COMMON = ["/-/config", "/-/login", "/-/contexts"];

/** The address of a route of the dashboard's server, for the cluster that this page shows. @param {string} url */
export function inContext(url) {
  const context = new URLSearchParams(globalThis.location?.search).get("cluster");
  return context && !COMMON.includes(url) ? url.replace("/-/", `/-/@${encodeURIComponent(context)}/`) : url;
}

/**
 * @typedef {object} RequestOptions
 * @property {string} [method] GET, or POST if there is a body
 * @property {unknown} [body] a string is sent as it is, all else as JSON
 * @property {string} [contentType] `application/json` by default
 * @property {string} [accept] `application/json` by default
 * @property {AbortSignal} [signal]
 */

/**
 * Sends a request to the dashboard's server, such as `/-/diff`. Throws an `ApiError` unless it succeeds.
 * @param {string} url
 * @param {RequestOptions} [options]
 */
export async function request(url, { method, body, contentType, accept, signal } = {}) {
  const key = session.key();
  const headers = new Headers({ Accept: accept ?? "application/json" });
  if (key) headers.set("Authorization", `Bearer ${key}`);
  if (body !== undefined) headers.set("Content-Type", contentType ?? "application/json");
  const response = await fetch(inContext(url), {
    method: method ?? (body === undefined ? "GET" : "POST"),
    body: typeof body === "string" ? body : JSON.stringify(body),
    cache: "no-store",
    headers,
    signal,
  }).catch((error) => {
    throw signal?.aborted ? error : disconnected();
  });
  if (response.ok) return response;
  if (response.status === 401 && key === session.key()) session.events.dispatchEvent(new Event("expired"));
  throw await errorOf(response);
}

/**
 * Calls the Kubernetes API and returns its JSON.
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export async function api(path, options) {
  return (await request(`/-/k8s${path}`, options)).json();
}

/**
 * Calls the Kubernetes API and returns its text: a log, or YAML.
 * @param {string} path
 * @param {RequestOptions} [options]
 */
export async function apiText(path, options) {
  return (await request(`/-/k8s${path}`, { accept: "*/*", ...options })).text();
}

/** @param {Response} response */
async function errorOf(response) {
  const text = await response.text().catch(() => "");
  try {
    return new ApiError({ ...JSON.parse(text), code: response.status });
  } catch {
    return new ApiError({ code: response.status, message: text.trim().slice(0, 500) });
  }
}

/** The message of anything that was thrown. @param {unknown} error */
export const messageOf = (error) => withFlags(error instanceof Error ? error.message : String(error));

/** The HTTP status of anything that was thrown, if it has one. @param {unknown} error */
export const codeOf = (error) => (error instanceof ApiError ? error.code : undefined);
