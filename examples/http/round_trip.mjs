// Appends 10,000 binary records through a gateway, and reads them back: node round_trip.mjs [URL]
import { deepStrictEqual } from "node:assert";
import { randomBytes } from "node:crypto";

const shard = `${process.argv[2] ?? "http://127.0.0.1:7080"}/v1/shards/0`;
const values = Array.from({ length: 10_000 }, (_, number) => randomBytes(number % 32));

async function ask(query, options) {
  const answer = await fetch(`${shard}?${query}`, options);
  if (!answer.ok) throw new Error(await answer.text());
  return answer;
}

const body = values.map((value) => JSON.stringify({ value_base64: value.toString("base64") })).join("\n");
let offset = (await (await ask("format=json", { method: "POST", body })).json()).first;

const found = [];
while (found.length < values.length) {
  const answer = await ask(`from=${offset}&count=${values.length - found.length}&wait_s=10`);
  offset = answer.headers.get("Millrace-Next");
  for (const line of (await answer.text()).split("\n").filter(Boolean)) {
    // Only a value that is not UTF-8 has `value_base64`.
    const { value, value_base64 } = JSON.parse(line);
    found.push(value_base64 ? Buffer.from(value_base64, "base64") : Buffer.from(value));
  }
}
deepStrictEqual(found, values);
console.log(`${found.length} records are equal`);
