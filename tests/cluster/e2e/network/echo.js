// A backend that tells what it was asked. /held sends half an answer, and the rest after /release;
// /silent never answers; /once closes a connection that has been used before.
const held = [];
const server = require("http").createServer((request, response) => {
  const { socket, url, headers } = request;
  socket.requests = (socket.requests ?? 0) + 1;
  if (url === "/silent") return;
  if (url === "/once" && socket.requests > 1) return socket.destroy();
  if (url === "/mirror") return request.pipe(response);
  if (url === "/held") {
    held.push(response);
    return response.write("first half\n");
  }
  if (url === "/release") held.splice(0).forEach((other) => other.end("second half\n"));
  const lines = Object.entries(headers).map(([name, value]) => `${name}=${value}\n`);
  request.resume().on("end", () => response.end(`url=${url}\nreused=${socket.requests > 1}\n${lines.join("")}`));
});
server.keepAliveTimeout = 0;
server.listen(8080);
