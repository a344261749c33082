// Migrates graphile-worker's schema, adds jobs from JavaScript and from SQL, and runs them with three workers. One job needs a retry.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { Logger, makeWorkerUtils, run } = require("graphile-worker");

async function main() {
  const errors = [];
  const logger = new Logger(() => (level, message) => level === "error" && errors.push(message));
  const options = { connectionString: `postgresql://postgres@127.0.0.1:${process.env.PGPORT}/${process.env.PGDATABASE}`, logger };
  const utils = await makeWorkerUtils(options);
  const query = async (text) => (await utils.withPgClient((client) => client.query(text))).rows;
  await utils.migrate();
  await query("SELECT graphile_worker.add_job('note', json_build_object('n', n), queue_name := 'serial', priority := n) FROM generate_series(1, 5) n");
  for (const n of [60, 6]) await utils.addJob("note", { n }, { jobKey: "replaced", queueName: "serial", priority: 6 });
  const later = await utils.addJob("note", { n: 0 }, { runAt: new Date("2999-01-01") });

  const [notes, attempts] = [[], []];
  const taskList = {
    note: ({ n }) => void notes.push(n),
    flaky: (_, { job }) => assert.ok(attempts.push(job.attempts) > 1, "the first attempt"),
  };
  const runner = await run({ ...options, taskList, concurrency: 3, crontab: "0 0 1 1 * note" });
  await runner.addJob("flaky");
  while (notes.length < 6 || attempts.length < 2) await once(runner.events, "job:complete", { signal: AbortSignal.timeout(60_000) }).catch(() => assert.fail(errors.join("\n")));
  await runner.stop();
  assert.deepEqual({ notes, attempts }, { notes: [1, 2, 3, 4, 5, 6], attempts: [1, 2] });
  assert.deepEqual(errors.filter((message) => !message.includes("the first attempt")), []);

  await utils.permanentlyFailJobs([later.id], "given up");
  await utils.cleanup({ tasks: ["GC_JOB_QUEUES", "GC_TASK_IDENTIFIERS"] });
  assert.deepEqual(await query("SELECT task_identifier, attempts, last_error FROM graphile_worker.jobs"), [{ task_identifier: "note", attempts: 25, last_error: "given up" }]);
  await utils.release();
}

main();
