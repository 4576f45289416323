/**
 * @file The one WebSocket that carries all watches, log streams and terminals, each as a numbered channel.
 *
 * It opens when a channel needs it. When it breaks every channel ends with an error, and the owner of
 * each decides whether to resume.
 */

import { ApiError, disconnected, inContext, session } from "./api.js";

/** @typedef {{receive: (message: any) => void, end: (error?: ApiError) => void}} Receiver */

/** @type {Map<number, Receiver>} */
const channels = new Map();
/** @type {{socket: WebSocket, unsent: string[]} | null} */
let connection = null;
let lastId = 0;

/**
 * Opens a channel with its first message, such as `{op: "terminal", ...}`.
 *
 * `ended` resolves when the server ends the channel or `signal` aborts, and rejects with an `ApiError`
 * when it fails.
 * @param {Record<string, unknown>} opening
 * @param {AbortSignal} signal
 * @param {(message: any) => void} receive
 * @returns {{send: (message: Record<string, unknown>) => void, ended: Promise<void>}}
 */
export function openChannel(opening, signal, receive) {
  const id = ++lastId;
  /** @param {Record<string, unknown>} message */
  const send = (message) => void (channels.has(id) && transmit(JSON.stringify({ id, ...message })));
  /** @type {Promise<void>} */
  const ended = new Promise((resolve, reject) => {
    if (signal.aborted) return resolve();
    const close = () => {
      send({ op: "close" });
      end();
    };
    /** @param {ApiError} [error] */
    const end = (error) => {
      channels.delete(id);
      signal.removeEventListener("abort", close);
      if (error) reject(error);
      else resolve();
    };
    channels.set(id, { receive, end });
    signal.addEventListener("abort", close);
    send(opening);
  });
  return { send, ended };
}

/**
 * Gets `path` of the API and hands over its lines in batches. Settles like `ended` of `openChannel`.
 * @param {string} path
 * @param {{signal: AbortSignal, accept?: string}} options
 * @param {(lines: string[]) => void} onLines
 */
export function stream(path, { signal, accept }, onLines) {
  return openChannel({ op: "stream", path, accept }, signal, (message) => onLines(message.lines ?? [])).ended;
}

/** @param {string} text */
function transmit(text) {
  connection ??= connect();
  if (connection.socket.readyState === WebSocket.OPEN) connection.socket.send(text);
  else connection.unsent.push(text);
}

function connect() {
  const key = btoa(session.key() ?? "")
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
  const url = `${location.origin.replace(/^http/, "ws")}${inContext("/-/socket")}`;
  const socket = new WebSocket(url, ["dashboard.v1", `base64url.bearer.authorization.k8s.io.${key}`]);
  /** @type {string[]} */
  const unsent = [];
  socket.onopen = () => unsent.splice(0).forEach((text) => socket.send(text));
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    const channel = channels.get(message.id);
    if (message.error?.code === 401) session.events.dispatchEvent(new Event("expired"));
    if (message.end) channel?.end(message.error && new ApiError(message.error));
    else channel?.receive(message);
  };
  socket.onclose = () => {
    connection = null;
    for (const channel of [...channels.values()]) channel.end(disconnected());
  };
  return { socket, unsent };
}
