// Confirms each order at least once: after a crash it goes on behind its last acknowledgement.
import { openTables } from "seriatim";

const db = await openTables(process.env.TABLES ?? "127.0.0.1:7650");
const follower = await db.follow({ holder: "mailer" });
console.log("waiting for orders");
for await (const commit of follower) {
  for (const { topic, payload: id } of commit.messages) {
    if (topic === "ordered") console.log(`order ${id}: your ${await db.get("orders", id)} is on its way`);
  }
  await follower.acknowledge(commit.position);
}
