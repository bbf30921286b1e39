// The BullMQ side of test_queues.py. Runs a worker, or takes the numbers of the jobs to add.

import { crc32 } from "node:zlib";

import { Queue, Worker } from "bullmq";

const { hostname, port } = new URL(process.env.QUEUE_URL);
const connection = { host: hostname, port: Number(port) };
const [start, end] = process.argv.slice(2).map(Number);

async function work({ data: { number, payload }, attemptsMade }) {
  if (number % 10 === 0 && attemptsMade === 0) {
    throw new Error("the first attempt fails");
  }
  console.log(`done ${number} ${crc32(payload)}`);
  return payload;
}

if (end === undefined) {
  // A job whose worker lost its connection returns once its lock has expired.
  const options = { connection, lockDuration: 10_000, stalledInterval: 2000, maxStalledCount: 10 };
  new Worker("jobs", work, options).on("error", (error) => console.error(error.message));
} else {
  const queue = new Queue("jobs", { connection });
  for (let number = start; number < end; number++) {
    const payload = String(number).padStart(4, "0").repeat(number % 100 === 0 ? 500_000 : 1);
    await queue.add("work", { number, payload }, { attempts: 3, backoff: 10 });
  }
  await queue.close();
}
