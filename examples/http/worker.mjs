// A worker of the group billing on the stream orders: node worker.mjs [URL...]
// It asks the gateways in turns. On SIGTERM or Ctrl-C it commits, and hands its shards back.
import { setTimeout as sleep } from "node:timers/promises";

const gateways = process.argv.length > 2 ? process.argv.slice(2) : ["http://127.0.0.1:7080"];
let token;
let isStopped = false;
for (const signal of ["SIGTERM", "SIGINT"]) process.once(signal, () => (isStopped = true));

// If it may take over 10 s, add lease_s to `receive`, or other workers repeat its records.
async function handle(records) {
  const lines = records.map((record) => `${record.value}\n`).join("");
  await new Promise((done, fail) => process.stdout.write(lines, (error) => (error ? fail(error) : done())));
}

// Returns nothing after a failure that may pass. Every request is safe to repeat.
async function ask(action) {
  gateways.push(gateways.shift());
  const url = `${gateways[0]}/v1/streams/orders/groups/billing/${action}`;
  const request = { method: "POST", body: JSON.stringify({ token }), signal: AbortSignal.timeout(7000) };
  const answer = await fetch(url, request).catch((error) => console.error(`${url}: ${error.cause ?? error}`));
  const body = await answer?.json().catch(() => console.error(`${url}: a broken answer, status ${answer.status}`));
  if (body && answer.ok) {
    body.notices.forEach((notice) => console.error(notice.message));
    return body;
  }
  if (body && answer.status < 500 && answer.status !== 429) throw new Error(body.message);
  if (body) console.error(body.message);
  await sleep(500);
}

while (!isStopped) {
  const body = await ask("receive?wait_s=2");
  if (!body) continue;
  await handle(body.records);
  token = body.token; // the next request commits these records
}
for (let tries = 1; !(await ask("leave")); tries++) {
  if (tries === 4) throw new Error("the last records may not be committed, so another worker may repeat them");
}
