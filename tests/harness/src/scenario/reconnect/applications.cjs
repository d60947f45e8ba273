// Runs BullMQ with Sentinel, or ioredis in cluster mode, by the protocol of reconnect.rs.
const { setTimeout: sleep } = require("node:timers/promises");

const INTERVAL_MS = 20;
// On a slow machine, the queue would otherwise grow faster than the worker empties it.
const BACKLOG_MAX = 10;

const [application, addresses, timeoutSeconds] = process.argv.slice(-3);
const timeoutMs = 1000 * timeoutSeconds;
const stores = addresses.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const report = (event, number) => console.log(`${event} ${number} ${Math.round(performance.now())}`);
const warn = (error) => console.error(String(error));

function bullmq() {
  const { Queue, Worker } = require("bullmq");
  const connection = {
    name: "mymaster",
    sentinels: stores,
    // Not `failoverDetector`: an event that arrives while ioredis reconnects closes the client permanently.
    socketTimeout: timeoutMs,
    sentinelCommandTimeout: timeoutMs / 3,
    retryStrategy: () => 100,
  };
  const queue = new Queue("jobs", { connection }).on("error", warn);
  let latest = 0;
  const work = async (job) => {
    latest = Math.max(latest, job.data.number);
    report("completed", job.data.number);
  };
  new Worker("jobs", work, { connection, concurrency: 4, drainDelay: 1 }).on("error", warn);
  return async (number) => {
    await queue.add("echo", { number });
    report("added", number);
    while (number > latest + BACKLOG_MAX) await sleep(INTERVAL_MS);
  };
}

function ioredis() {
  const { Cluster } = require("ioredis");
  // Without refreshes, the client stays on any store that works, and later failures would miss it.
  const options = { slotsRefreshInterval: 200, redisOptions: { socketTimeout: timeoutMs } };
  const client = new Cluster(stores, options).on("error", warn);
  const unread = [];
  return async (number) => {
    await client.hset(`ioredis:${number}`, "field", number);
    report("added", number);
    unread.push(number);
    for (; unread.length > 0; unread.shift()) {
      if (await client.hexists(`ioredis:${unread[0]}`, "field")) report("completed", unread[0]);
    }
  };
}

async function main() {
  const add = application === "Bullmq" ? bullmq() : ioredis();
  for (let number = 0; ; number++) {
    await add(number).catch(warn);
    await sleep(INTERVAL_MS);
  }
}

main();
