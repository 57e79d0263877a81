// BullMQ on its PostgreSQL backend. It runs on Node.js, so this file is its own driver: `node FILE ACTION OPTIONS`.

const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker, createPostgresBackend } = require("bullmq");

const CONNECTIONS = 8;
const SECONDS_MAX = 600;
const STORE_AT_ONCE = 1000;
const WARM_UP_TASKS = 100; // Its pool connects only when it is used, which must not be timed.
const connection = { connectionString: process.env.RECOVERY_URL, max: CONNECTIONS };

async function enqueue(queue, { tasks, callers }) {
  let next = 0;
  const caller = async () => {
    while (next < tasks) await queue.add("task", { number: next++ });
  };
  await queue.add("task", { number: -1 }); // The first call of a process takes longer than all others.
  const started = performance.now();
  await Promise.all(Array.from({ length: callers }, caller));
  return { callers, tasks_enqueued_per_second: (1000 * tasks) / (performance.now() - started) };
}

async function store(queue, count) {
  const jobs = Array.from({ length: count }, (_, number) => ({ name: "task", data: { number } }));
  while (jobs.length) await queue.addBulk(jobs.splice(0, STORE_AT_ONCE));
}

// The event comes after the commit.
function completed(worker, count) {
  return new Promise((resolve) => worker.on("completed", () => --count === 0 && resolve()));
}

async function work(queue, { tasks, concurrency, handler_ms }) {
  let [started, running, most] = [0, 0, 0];
  const handler = async () => {
    started ||= performance.now();
    if (!handler_ms) return;
    most = Math.max(most, ++running);
    await sleep(handler_ms);
    running--;
  };
  await store(queue, WARM_UP_TASKS);
  const worker = new Worker("default", handler, { connection, concurrency }, createPostgresBackend).on("error", fail);
  await completed(worker, WARM_UP_TASKS);
  await queue.pause();
  await store(queue, tasks);
  [started, most] = [0, 0];
  await Promise.all([completed(worker, tasks), queue.resume()]);
  const rate = (1000 * tasks) / (performance.now() - started);
  await worker.close();
  const stored = (await queue.getCompletedCount()) - WARM_UP_TASKS;
  if (stored !== tasks) throw new Error(`${stored} of ${tasks} jobs are completed.`);
  return { tasks, tasks_processed_per_second: rate, ...(handler_ms && { most_handlers_at_once: most }) };
}

function fail(error) {
  console.error(error.message);
  process.exit(1);
}

async function main(action, options) {
  setTimeout(fail, 1000 * SECONDS_MAX, new Error(`the tasks were not done after ${SECONDS_MAX} seconds`)).unref();
  const queue = new Queue("default", { connection: { ...connection, migrate: true } }, createPostgresBackend);
  await queue.waitUntilReady();
  const result = await { enqueue, process: work }[action](queue, JSON.parse(options));
  await queue.close();
  // The harness tells a measured value by its decimal point, which JavaScript leaves out of a whole number.
  console.log(JSON.stringify(result).replace(/("\w+_(?:per_second|at_once)":\d+)(?=[,}])/g, "$1.0"));
}

main(...process.argv.slice(2)).catch(fail);
