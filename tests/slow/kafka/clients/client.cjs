// kafkajs. other_clients.rs says what the arguments mean.

const { readFileSync } = require("node:fs");
const { CompressionTypes, Kafka, logLevel } = require("kafkajs");

const [brokers, action, argument] = process.argv.slice(2);
const kafka = new Kafka({ brokers: brokers.split(","), logLevel: logLevel.NOTHING });

async function produce() {
  const lines = readFileSync(0, "utf8").trim().split("\n");
  const messages = lines.map((it) => ({ key: it, value: it, headers: { from: "shop" } }));
  const compression = argument === "gzip" ? CompressionTypes.GZIP : CompressionTypes.None;
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic: "orders", compression, messages });
  await producer.disconnect();
}

async function consume() {
  const consumer = kafka.consumer({ groupId: "billing" });
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  let left = Number(argument);
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => {
      console.log(String(message.value));
      if (--left === 0) setTimeout(resolve, 500);
    };
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
}

({ produce, consume })[action]();
