/**
 * Remakes orchestrator/docs/dashboard.png. It needs a new cluster, such as `up --node-name node-1`.
 *
 *     NODE_PATH=TOOLS/dashboard/node_modules node tests/dashboard/screenshot.js
 */

import fs from "node:fs";
import path from "node:path";
import zlib from "node:zlib";

import { sees, test } from "./browser.js";
import { REPOSITORY, kubectl } from "./cluster.js";
import { openShop } from "./shop.js";

/** Encodes a PNG again without row filters, which only make flat colours and text larger. */
async function shrink(page, png) {
  const rows = await page.evaluate(async (base64) => {
    const bytes = Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
    const image = await globalThis.createImageBitmap(new Blob([bytes]));
    const canvas = new globalThis.OffscreenCanvas(image.width, image.height).getContext("2d");
    canvas.drawImage(image, 0, 0);
    const rgbOf = (y) => canvas.getImageData(0, y, image.width, 1).data.filter((_, index) => index % 4 < 3);
    return Array.from({ length: image.height }, (_, y) => String.fromCharCode(0, ...rgbOf(y))).join("");
  }, png.toString("base64"));
  const chunk = Buffer.concat([
    Buffer.from("IDAT"),
    zlib.deflateSync(Buffer.from(rows, "latin1"), { level: 9 }),
  ]);
  const word = (value) => Buffer.from(value.toString(16).padStart(8, "0"), "hex");
  const [header, end] = [png.subarray(0, 33), png.subarray(-12)];
  return Buffer.concat([header, word(chunk.length - 4), chunk, word(zlib.crc32(chunk)), end]);
}

test("the screenshot of the README", async ({ page }) => {
  const ns = await openShop("shop", { requests: { cpu: "75m", memory: "384Mi" } });
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.goto(`/?ns=${ns}`);
  for (const text of ["restarted 2 times", "password authentication", "gets no traffic", " used of "]) {
    await sees(page, text);
  }
  await sees(page.getByRole("region", { name: "Pods" }), /^CrashLoopBackOff2$/);
  const png = await shrink(page, await page.screenshot());
  fs.writeFileSync(path.join(REPOSITORY, "orchestrator/docs/dashboard.png"), png);
  await kubectl(`delete namespace ${ns} --wait=false`);
});
