// Uses a bucket through reduct-js, as an application would, and asserts what comes back.
//
//     node clients.js URL TOKEN BUCKET

const assert = require("node:assert/strict");
const { Client } = require("reduct-js");

async function readAll(records) {
  const read = [];
  for await (const record of records) {
    read.push([record.entry, record.time, record.labels, await record.readAsString()]);
  }
  return read;
}

// Each value and label stays with its record, across entries and pages.
async function checkInterleaved(bucket) {
  const batch = bucket.beginWriteRecordBatch();
  const written = [];
  for (let time = 1n; time <= 40n; time++) {
    for (const entry of time === 1n ? ["mixed/b"] : ["mixed/a", "mixed/b"]) {
      const labels = time % 3n ? { n: `${time}`, box: "1,2" } : { n: `${time}` };
      written.push([entry, time, labels, `${entry} ${time}`]);
      batch.add(entry, time, `${entry} ${time}`, undefined, labels);
    }
  }
  assert.equal((await batch.send()).size, 0);
  assert.deepEqual(await readAll(bucket.query("mixed/*")), written);
}

// Node.js takes 16 KiB of headers.
async function checkWideLabels(bucket) {
  const batch = await bucket.beginWriteBatch("wide");
  for (let time = 1n; time <= 80n; time++) {
    batch.add(time, "v", undefined, { note: `${time}`.padEnd(250, "x") });
  }
  assert.equal((await batch.write()).size, 0);
  assert.equal((await readAll(bucket.query("wide"))).length, 80);
}

// A stream has no content-length.
async function checkStream(bucket) {
  const write = async (time, size) =>
    (await bucket.beginWrite("stream", time)).write(new Blob(["streamed"]).stream(), size);
  await write(1n, 8);
  await assert.rejects(write(2n, 3), { status: 422 });
  assert.deepEqual(await readAll(bucket.query("stream")), [["stream", 1n, {}, "streamed"]]);
}

async function main(url, apiToken, name) {
  const bucket = await new Client(url, { apiToken }).getBucket(name);
  await checkInterleaved(bucket);
  await checkWideLabels(bucket);
  await checkStream(bucket);
}

main(...process.argv.slice(2));
