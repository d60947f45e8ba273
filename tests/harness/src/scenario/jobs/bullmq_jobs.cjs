// Adds jobs to the BullMQ queue `jobs`, which it empties first, and processes them.
//
//   node bullmq_jobs.cjs HOST:PORT JOBS   processes that many jobs and prints their rate
//   node bullmq_jobs.cjs HOST:PORT -      follows the protocol of driver.rs
const assert = require("node:assert/strict");
const { EventEmitter, once } = require("node:events");
const readline = require("node:readline");
const { Queue, QueueEvents, Worker } = require("bullmq");

const PRODUCERS = 16;
const WORKERS = 2;
const JOBS_PER_WORKER = 16;

const [address, jobs] = process.argv.slice(-2);
const { hostname, port } = new URL(`redis://${address}`);
const connection = { host: hostname, port: Number(port) };
const report = jobs === "-" ? (line) => console.log(line) : () => {};
const progress = new EventEmitter();
const counts = { added: 0, started: 0, completed: 0 };

function fail(error) {
  console.error(error);
  process.exit(1);
}

function record(event, number) {
  counts[event] += 1;
  report(`${event} ${number}`);
  progress.emit(event);
}

async function work(job) {
  record("started", job.data.number);
  return job.data.number;
}

// Adds jobs, of which some have a priority or a delay, and waits until all are completed.
async function runBatch(queue, size) {
  let next = counts.added;
  const end = next + size;
  const produce = async () => {
    while (next < end) {
      const number = next++;
      await queue.add("echo", { number }, [{ priority: 1 }, { delay: 5 }][number % 20]);
      record("added", number);
    }
  };
  await Promise.all(Array.from({ length: PRODUCERS }, produce));
  while (counts.completed < end) await once(progress, "completed");
}

async function main() {
  const queue = new Queue("jobs", { connection }).on("error", fail);
  await queue.obliterate({ force: true });
  const events = new QueueEvents("jobs", { connection, lastEventId: "0" })
    .on("error", fail)
    .on("failed", fail)
    .on("stalled", ({ jobId }) => fail(`job ${jobId} has stalled`))
    .on("completed", ({ returnvalue }) => record("completed", returnvalue));
  const options = { connection, concurrency: JOBS_PER_WORKER };
  const workers = Array.from({ length: WORKERS }, () => new Worker("jobs", work, options).on("error", fail));
  await Promise.all([events, ...workers].map((it) => it.waitUntilReady()));
  report("ready");

  if (jobs === "-") {
    for await (const size of readline.createInterface(process.stdin)) await runBatch(queue, Number(size));
  } else {
    const start = performance.now();
    await runBatch(queue, Number(jobs));
    console.log(`${Math.round((1000 * counts.completed) / (performance.now() - start))} jobs a second`);
  }

  await Promise.all(workers.map((worker) => worker.close()));
  const stored = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
  assert.deepEqual(stored, [["completed", counts.added]]);
  assert.equal(counts.started, counts.added);
  await Promise.all([events.close(), queue.close()]);
}

main().catch(fail);
