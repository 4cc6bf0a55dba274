// Confirms each order. On SIGTERM it finishes the mails that it has started, so only a crash can repeat a mail.
import { openTables } from "seriatim";

await using db = await openTables(process.env.TABLES ?? "127.0.0.1:7650");

async function confirm(job) {
  const item = await db.get("orders", job.payload);
  console.log(`order ${job.payload}: your ${item} is on its way`);
}

process.on("SIGTERM", () => db.stopWorkers());
await db.work("confirmations", confirm, { concurrency: 8, timeLimitMs: 30_000 });
